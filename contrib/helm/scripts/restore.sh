#!/bin/sh
# Restores the backup FILE from the directory or bucket BACKUPS, unless the cluster serves clients already. It runs
# again whenever its job changes. With ONLY_CHECK, it needs no cluster, and only chooses and verifies the backup.
set -eu
config=/etc/quorate/config/cluster.toml
backups=${BACKUPS:-/backups/}
value=${SCOPE-}restore.file

is_bucket() { [ "${backups#*://}" != "$backups" ]; }
is_closed() { quorate status --json --config "$config" | grep -q 'serves no clients until a restore'; }

refuse() {
    echo "$1; set $value to one of these:" >&2
    if is_bucket; then quorate backup "$backups" --list; else ls -lh "$backups"; fi >&2
    exit 1
}

until [ -n "${ONLY_CHECK-}" ] || is_closed; do
    if quorate range --limit 1 --keys-only --config "$config" >/dev/null; then
        # An interrupted restore of format 1 or 2 leaves the shards open, with this key.
        if quorate get quorate-restore --config "$config" >/dev/null 2>&1; then break; fi
        echo 'The cluster is restored already.'
        exit 0
    fi
    sleep 1
done

# A listing may show the whole path.
set -- "$backups${FILE#"$backups"}"
if [ "$FILE" = latest ] && [ ! -e "$1" ]; then
    echo "Looking for the latest backup. To choose a backup yourself, set $value to its name."
    set -- "$backups" --latest
fi
case ${1#"$backups"} in
    archive/line-*.backup) ;;
    archive/line-*) set -- "${1%/}/" --latest ;;
esac
if [ $# = 1 ] && ! is_bucket && [ ! -f "$1" ]; then refuse "There is no backup $FILE"; fi

if [ -z "${ONLY_CHECK-}" ]; then
    echo "Restoring $*"
    exec quorate restore "$@" --config "$config" --timeout 1m
fi
if [ $# = 2 ]; then exec quorate check "$@"; fi
quorate check "$1" || refuse "The backup $FILE cannot be restored"
