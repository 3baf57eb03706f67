#!/bin/sh
# Lists the backups in BACKUPS.
exec quorate backup "$BACKUPS" --list
