#!/bin/sh
# Saves a backup in the directory or bucket BACKUPS, and keeps the newest KEEP.
set -eu
exec quorate backup "$BACKUPS" --keep "$KEEP" --config /etc/quorate/config/cluster.toml --timeout 1m
