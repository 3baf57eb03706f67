#!/bin/sh
# Restores the backup FILE, unless the cluster serves clients already. It runs again whenever its job changes.
set -eu
config=/etc/quorate/config/cluster.toml

until quorate status --json --config "$config" | grep -q 'serves no clients until a restore'; do
    if quorate range --limit 1 --keys-only --config "$config" >/dev/null; then
        # An interrupted restore of format 1 or 2 leaves the shards open, with this key.
        if quorate get quorate-restore --config "$config" >/dev/null 2>&1; then break; fi
        echo 'The cluster is restored already.'
        exit 0
    fi
    sleep 1
done

backup=/backups/$FILE
if [ "$FILE" = latest ] && [ ! -e "$backup" ]; then
    # The names sort by time.
    for backup in /backups/quorate-*.backup; do :; done
fi
ls -lh /backups
echo "Restoring $backup."
exec quorate restore "$backup" --config "$config" --timeout 1m
