#!/bin/sh
# Runs in the new image, before a release changes anything.
#
# CONFIG is the new configuration, and VALUES the checksum of the new nodes. MODE is `upgrade`, `rollback`, or
# `unhealthy` to accept nodes that are down. SCOPE precedes the names of values if the chart is a dependency.
set -eu

refuse() {
    echo "Nothing was changed: $*" >&2
    if [ "$MODE" = rollback ]; then echo "$PENDING" >&2; fi
    exit 1
}

present=/etc/quorate/config
# A change that replaces no pod needs no healthy cluster. The rollback after a refused upgrade is such a change.
if grep -qsx "$VALUES" "$present/values-checksum"; then
    if [ "$MODE" = rollback ]; then exit 0; fi
    MODE=unhealthy
fi

printenv CONFIG >/tmp/cluster.toml
if ! report=$(quorate config check /tmp/cluster.toml 2>&1); then
    refuse "the image does not accept the configuration; correct the value 'config'. $report"
fi

if [ ! -e "$present/cluster.toml" ]; then exit 0; fi

# Under Argo CD, the templates cannot compare these values with those of the cluster.
new_cluster="restore a backup into a new release. If the cluster and its volumes are gone, delete the ConfigMap $OWNER."
size=$(grep -c '^id = [0-9]' "$present/cluster.toml")
if [ "$(grep -c '^id = [0-9]' /tmp/cluster.toml)" -lt "$size" ]; then
    refuse "the cluster has $size voters, and cannot shrink; keep its size, or $new_cluster"
fi
for setting in '^id = "' '^shards = '; do
    fixed=$(grep -m 1 "$setting" "$present/cluster.toml")
    if [ "$(grep -m 1 "$setting" /tmp/cluster.toml)" != "$fixed" ]; then
        refuse "the cluster was created with $fixed; keep the values 'clusterId' and 'shards', or $new_cluster"
    fi
done

if [ -e "$present/stopped" ]; then exit 0; fi
case $report in
    *'no node can start'*)
        refuse "a secret is missing or incomplete; check the values 'tls' and 'etcd'. If this release creates the" \
            "secret, create it first, or set ${SCOPE}checks.enabled=false. $report"
        ;;
esac

supported=$(quorate version --json | grep -o '"level":[0-9]*' | tr -dc 0-9)
# No node supports a lower level than the cluster uses.
used=$(quorate status --json --config /tmp/cluster.toml 2>/dev/null |
    grep -o '"level":[0-9]*' | cut -d : -f 2 | sort -n | head -n 1)
if [ -n "$used" ] && [ -n "$supported" ] && [ "$used" -gt "$supported" ]; then
    refuse "the cluster uses feature level $used, but the image supports only $supported, so no node would start;" \
        "keep a newer image. To go back, restore a backup into a new release."
fi

says() { printf '%s\n' "$status" | grep -Eq "$1"; }

can_proceed() {
    status=$(quorate status --config /tmp/cluster.toml 2>&1) || true
    if [ "$MODE" = unhealthy ] || says '^tolerated failures: [1-9]'; then return 0; fi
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
        "follow 'Change the authority' in docs/deployment.md. $cure" \
        "To install again on the volumes of a deleted release, also $OVERRIDE."
fi
if [ "$USERS" != '{}' ] && says '^tolerated failures:' && ! says 'has no leader'; then
    printenv USERS | quorate user apply - --check --owner "$OWNER" --tokens /etc/quorate/tokens \
        --config /tmp/cluster.toml --timeout 30s || refuse "correct the value 'users'."
fi
