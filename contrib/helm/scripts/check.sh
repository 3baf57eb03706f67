#!/bin/sh
# Runs in the new image, before a release changes anything. That image may be of 0.5.0.
#
# CONFIG is the new configuration. MODE is `upgrade`, `rollback`, or `files` to leave the cluster out.
set -eu

refuse() {
    echo "Nothing was changed: $*" >&2
    if [ "$MODE" = rollback ]; then echo "$PENDING" >&2; fi
    exit 1
}

printenv CONFIG >/tmp/cluster.toml
if ! report=$(quorate config check /tmp/cluster.toml 2>&1); then
    refuse "the image does not accept the configuration; correct the value 'config'. $report"
fi
if [ "$USERS" != '{}' ] && ! quorate user apply --help >/dev/null 2>&1; then
    refuse "the value 'users' needs an image of 0.6.0 or later; set 'image'."
fi
if [ -n "${FILE-}" ] && [ ! -f "/backups/$FILE" ]; then
    if [ "$FILE" != latest ] || ! ls /backups/quorate-*.backup >/dev/null 2>&1; then
        refuse "there is no backup $FILE; set restore.file to one of these:" "$(ls /backups)"
    fi
fi

present=/etc/quorate/config
if [ ! -e "$present/cluster.toml" ] || [ -e "$present/stopped" ]; then exit 0; fi
case $report in
    *'no node can start'*) refuse "a secret is missing or incomplete; check the values 'tls' and 'etcd'. $report" ;;
esac
if [ "$MODE" = files ]; then exit 0; fi

size=$(grep -c '^id = [0-9]' "$present/cluster.toml")
says() { printf '%s\n' "$status" | grep -Eq "$1"; }

can_proceed() {
    status=$(quorate status --config /tmp/cluster.toml 2>&1) || true
    if says '^tolerated failures: [1-9]'; then return 0; fi
    if says '^tolerated failures:'; then
        # Kubernetes replaces the last pod first, and waits until it is ready. A single node can never be spared.
        [ "$size" = 1 ] || says "^n$size +[^ ]+ +down "
    else
        # No node answers, so there is no service to lose.
        ! says 'certificate|TLS|cannot use' && { [ "$size" = 1 ] || [ "$MODE" = rollback ]; }
    fi
}

# An election, or a network policy that does not know this pod yet, must not refuse an upgrade.
if ! { can_proceed || { sleep 3 && can_proceed; }; }; then
    printf '%s\n\n' "$status" >&2
    cure="If this change is the cure, $OVERRIDE, which may interrupt the service, and delete the unready pods."
    if says '^tolerated failures:'; then refuse "the cluster cannot spare a node; repair it first. $cure"; fi
    refuse "the nodes are down, or they and the new certificates do not trust each other; for new certificates," \
        "follow 'Change the authority' in docs/deployment.md. $cure"
fi
if [ "$USERS" != '{}' ] && says '^tolerated failures:' && ! says 'has no leader'; then
    printenv USERS | quorate user apply - --check --owner "$OWNER" --tokens /etc/quorate/tokens \
        --config /tmp/cluster.toml --timeout 30s || refuse "correct the value 'users'."
fi
