#!/bin/sh
# Makes the cluster have the users in USERS.
set -eu
config=/etc/quorate/config/cluster.toml

# This waits for a new cluster, and for a restore, which adds users of its own.
if [ "$USERS" != '{}' ]; then
    until quorate range --limit 1 --keys-only --config "$config" >/dev/null; do sleep 1; done
fi
printenv USERS | quorate user apply - --owner "$OWNER" --tokens /etc/quorate/tokens --config "$config" --timeout 1m ||
    { echo 'Check the value users, and that each tokenSecret exists and has the key "token".' >&2 && exit 1; }
