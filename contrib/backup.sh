#!/bin/sh
# Saves a backup as DIRECTORY/quorate-TIME.backup, verifies it, and only then deletes all but the newest KEEP backups.
#
# Usage: backup.sh DIRECTORY KEEP [OPTION...]
#
# The options are those of `quorate backup`, such as --config. Give each cluster a directory of its own, with space for
# KEEP + 1 backups. Needs `quorate` in PATH, coreutils and flock.
set -eu

fail() {
    printf 'backup.sh: %s\n' "$2" >&2
    exit "$1"
}

[ $# -ge 2 ] || fail 2 'usage: backup.sh DIRECTORY KEEP [OPTION...]'
directory=$1
keep=$2
shift 2
case $keep in
    '' | 0* | *[!0-9]* | ???????*) fail 2 "KEEP is \"$keep\", but must be a number from 1 to 999999" ;;
esac

# Backups contain all keys, and the hashes of passwords.
umask 077
mkdir -p -- "$directory"
directory=$(realpath -- "$directory")
exec 9>"$directory/.lock"
flock --nonblock 9 || fail 1 "another backup to $directory is running; wait until it has ended"

# A file gets its final name only when it is verified. A run that was killed may have left this directory.
unverified=$directory/.unverified
rm -rf "$unverified"
mkdir "$unverified"
trap 'rm -rf "$unverified"' EXIT
new=$directory/quorate-$(date -u +%Y%m%dT%H%M%SZ).backup
quorate backup "$unverified/backup" "$@"
quorate check "$unverified/backup"
mv "$unverified/backup" "$new"
sync "$directory"
echo "verified $new"

# The names sort by time. The new backup stays even if the clock was set back.
d='[0-9][0-9]'
# shellcheck disable=SC2086 # $d is a pattern.
set -- "$directory"/quorate-$d$d$d${d}T$d$d${d}Z.backup
surplus=$(($# - keep))
for old; do
    if [ "$surplus" -gt 0 ] && [ "$old" != "$new" ]; then
        rm "$old"
        echo "deleted $old"
        surplus=$((surplus - 1))
    fi
done
