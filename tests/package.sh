#!/usr/bin/env bash
# Checks a package that contrib/package.sh has made: its checksum, its files, that the program is static, and that it
# runs a cluster, a put and a word count outside the checkout and without Rust. Needs binutils.
#
# Usage: tests/package.sh FILE.tar.gz
set -euo pipefail

fail() {
    printf 'package test: %s\n' "$1" >&2
    exit 1
}

[[ $# == 1 && -f $1 ]] || fail 'usage: tests/package.sh FILE.tar.gz, with a file from contrib/package.sh'
package=$(realpath "$1")
name=$(basename "$package" .tar.gz)
(cd "${package%/*}" && sha256sum --check --quiet "$name.tar.gz.sha256") || fail 'the checksum is missing or wrong'

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/path" "$dir/tests"
# The smoke test changes to the directory above its own, so a copy of it cannot reach the files of the checkout.
cp "$(dirname "$0")/smoke.sh" "$dir/tests"
tar -xzf "$package" -C "$dir"
cd "$dir/$name"

for file in README.md docs/healing.md config/local.toml contrib/quorate.service share/man/man1/quorate.1 \
    share/bash-completion/completions/quorate licenses/{README,LICENSE-APACHE,LICENSE-MIT,glibc/LGPL-2.1} \
    licenses/crates/ring-*/LICENSE contrib/{,helm/}alerts.yml; do
    [[ -s $file ]] || fail "$file is missing"
done

headers=$(readelf --program-headers --dynamic bin/quorate)
if grep -E 'INTERP|NEEDED' <<<"$headers"; then fail 'the program is not static'; fi

for tool in bash cat dirname echo mktemp realpath rm sleep sort tr; do
    ln -s "$(type -P "$tool")" "$dir/path"
done
without_rust() { env -i PATH="$dir/path" HOME="$dir" "$@"; }

read -r _ version _ < <(without_rust bin/quorate --version)
[[ $name == "quorate-$version-"* ]] || fail "the program in $name has the version $version"
without_rust bin/quorate config check config/local.toml >/dev/null
# With a name instead of an address, because a static program looks names up in its own way.
without_rust bash "$dir/tests/smoke.sh" bin/quorate localhost

# If /etc/nsswitch.conf names a module such as systemd, the C library would load it for an unknown user, and crash.
if ((EUID == 0)); then
    chown 54321 README.md
    listing=$(without_rust bin/quorate hadoop fs -ls "file://$PWD/README.md") ||
        fail 'the program cannot look up an unknown user'
    [[ $listing == *' 54321 '* ]] || fail "unexpected listing: $listing"
else
    echo 'SKIPPED: the lookup of an unknown user needs root'
fi
printf 'package test: ok\n'
