#!/usr/bin/env bash
# Makes the package for the architecture of this machine, and prints its path. `tests/package.sh FILE` checks it.
#
# Usage: contrib/package.sh [--profile PROFILE] [--features FEATURES] [--output DIRECTORY]
#
# The defaults are the profile dist, the feature object-store, and `packages` in cargo's target directory. Needs git,
# binutils, and Debian 12, Ubuntu 22.04 or a later version of them, whose C library goes into the program.
set -euo pipefail

fail() {
    printf 'package: %s\n' "$1" >&2
    exit 1
}

profile=dist
features=object-store
output=
while (($#)); do
    case $#:$1 in
        1:*) fail 'usage: contrib/package.sh [--profile PROFILE] [--features FEATURES] [--output DIRECTORY]' ;;
        *:--profile) profile=$2 ;;
        *:--features) features=$2 ;;
        *:--output) output=$(realpath -m "$2") ;;
        *) fail "unknown option $1; the options are --profile, --features and --output" ;;
    esac
    shift 2
done
cd "$(dirname "$0")/.."
output=${output:-$(realpath -m "${CARGO_TARGET_DIR:-target}/packages")}

glibc=$(dpkg-query --show --showformat '${Version}' libc6-dev) ||
    fail 'the license of the C library comes from the package libc6-dev; build on Debian or Ubuntu'
# Earlier versions need shared libraries to look up any name.
dpkg --compare-versions "$glibc" ge 2.34 || fail "glibc $glibc is too old; build on a system with 2.34 or later"

id=$(cargo pkgid --locked --package quorate)
version=${id##*[#@]}
name=quorate-$version-$(uname -m)-linux
temporary=$(mktemp -d)
trap 'rm -rf "$temporary"' EXIT
root=$temporary/$name
umask 022

add_program() {
    local built
    # Only the last crate gets the flag, so the libraries of an ordinary build are reused.
    built=$(cargo rustc --locked --profile "$profile" --features "$features" --bin quorate \
        --message-format json-render-diagnostics -- -C target-feature=+crt-static |
        sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
    mkdir -p "$root/bin"
    # The names of the functions stay, for backtraces.
    strip --strip-debug -o "$root/bin/quorate" "$built"
}

add_manuals() {
    local share=$root/share
    mkdir -p "$share"/{man/man1,bash-completion/completions,fish/vendor_completions.d,zsh/site-functions}
    "$root/bin/quorate" generate man "$share/man/man1" >/dev/null
    "$root/bin/quorate" generate completions bash >"$share/bash-completion/completions/quorate"
    "$root/bin/quorate" generate completions fish >"$share/fish/vendor_completions.d/quorate.fish"
    "$root/bin/quorate" generate completions zsh >"$share/zsh/site-functions/_quorate"
    # Only files that git knows, so that no private key beside a configuration is published.
    git ls-files -z README.md CHANGELOG.md config docs contrib/{helm,*.service,*.timer,*.yml,*.json} |
        xargs -0 cp --parents -t "$root"
}

add_licenses() {
    local licenses=$root/licenses crates manifests crate number terms manifest
    mkdir -p "$licenses"/{crates,glibc,rust}
    cp LICENSE-APACHE LICENSE-MIT "$licenses"
    cp /usr/share/doc/libc6-dev/copyright /usr/share/common-licenses/LGPL-2.1 "$licenses/glibc"
    cp "$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html" "$licenses/rust"
    cat >"$licenses/README" <<END
Quorate is licensed under MIT or Apache-2.0, at your option.

The program contains the GNU C Library, which is licensed under the LGPL 2.1 or later (see glibc/). Its source is the
package glibc-source $glibc of $(sed -n 's/^PRETTY_NAME=//p' /etc/os-release). To link the program with a changed
library, install that library, and run contrib/package.sh in the source code of Quorate $version.

The program also contains the standard library of Rust (see rust/), and these crates, unchanged (see crates/). Their
source code is published under these names, and \`cargo vendor\` in the source code of Quorate downloads it.

END
    # The crates of the workspace are followed by their directories.
    crates=$(cargo tree --locked --package quorate --features "$features" --edges normal,no-proc-macro --prefix none \
        --no-dedupe --format '{p} {l}' | grep -vF ' (/' | sort -u)
    manifests=$(cargo metadata --locked --features "$features" --format-version 1 | grep -o '"manifest_path":"[^"]*"')
    while read -r crate number terms; do
        printf '%s %s: %s\n' "$crate" "${number#v}" "$terms" >>"$licenses/README"
        crate+=-${number#v}
        manifest=$(grep -F "/$crate/Cargo.toml" <<<"$manifests" | cut -d '"' -f 4) || fail "cargo has no source of $crate"
        mkdir "$licenses/crates/$crate"
        # Also those of C libraries in subdirectories.
        (cd "${manifest%/*}" && find . -type f -regextype posix-extended \
            -iregex '.*/(licen[cs]e|copying|copyright|notice|unlicense)[^/]*' ! -name '*.rs' ! -name '*.sh' \
            -exec cp --parents -t "$licenses/crates/$crate" {} +)
    done <<<"$crates"
    find "$licenses/crates" -type d -empty -delete
}

add_program
add_manuals
add_licenses
mkdir -p "$output"
tar --create --directory "$temporary" --sort name --owner 0 --group 0 --numeric-owner --mode 'a+rX,go-w' \
    --mtime "@$(git log -1 --format=%ct)" "$name" | gzip --no-name >"$output/$name.tar.gz"
(cd "$output" && sha256sum "$name.tar.gz" >"$name.tar.gz.sha256")
printf '%s\n' "$output/$name.tar.gz"
