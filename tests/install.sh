#!/usr/bin/env bash
# Uses the last commit as others would. It needs git, and the dependencies from the registry.
#
#   git          installs the program from a git URL, and runs a cluster with it outside the checkout
#   packages     does the same from the packages that `cargo package` makes
#   client       runs a project that depends on the client alone
#   supervision  runs a project that depends on the supervision crate alone
#
# Usage: tests/install.sh [--debug] [PART...]. The default is all parts. `--debug` builds without optimization. All
# builds share `install` in cargo's target directory, so the dependencies are compiled once.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
commit=$(git rev-parse HEAD)

profile=()
if [[ ${1-} == --debug ]]; then
    profile=(--debug)
    shift
fi
export CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/install")
export CARGO_TARGET_DIR

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cp rust-toolchain.toml "$dir"
cd "$dir"

fail() {
    printf 'install test: %s\n' "$1" >&2
    exit 1
}

# The smoke test changes to the directory above its own, so a copy of it cannot reach the files of the checkout.
run_cluster() {
    mkdir "$1/tests"
    cp "$root/tests/smoke.sh" "$1/tests"
    bash "$1/tests/smoke.sh" "$1/bin/quorate"
}

from_git() {
    cargo install "${profile[@]}" --locked --root "$dir/from-git" --git "file://$root" --rev "$commit" quorate
    run_cluster "$dir/from-git"
}

from_packages() {
    mkdir source packages
    git -C "$root" archive "$commit" | tar -x -C source
    rm -rf "$CARGO_TARGET_DIR/package"
    # The installation builds them all.
    (cd source && cargo package --workspace --exclude={common,counting,quorate-python,quorate-tests,seeds,tidy} --locked --no-verify)
    local file package patches=()
    for file in "$CARGO_TARGET_DIR"/package/*.crate; do
        tar -xzf "$file" -C packages
    done
    rm -rf source
    for package in "$dir"/packages/*; do
        [[ -s $package/LICENSE-MIT && -s $package/LICENSE-APACHE ]] || fail "${package##*/} has no licenses"
        file=${package##*/}
        if [[ ${file%-*} != quorate ]]; then
            patches+=(--config "patch.crates-io.${file%-*}.path='$package'")
        fi
    done
    package=$(echo "$dir"/packages/quorate-[0-9]*)
    # The lock file expects the other packages in the registry. This changes only their entries.
    (cd "$package" && cargo metadata "${patches[@]}" --format-version 1 >/dev/null)
    cargo install "${profile[@]}" "${patches[@]}" --locked --root "$dir/from-packages" --path "$package"
    run_cluster "$dir/from-packages"
}

# Runs a project with the name $1, the dependencies $2 and the program on standard input. It must not depend on a crate
# that matches $3.
run_project() {
    mkdir -p "$1/src"
    printf '[package]\nname = "%s"\nedition = "2024"\n\n[dependencies]\n%s\n' "$1" "$2" >"$1/Cargo.toml"
    cat >"$1/src/main.rs"
    git -C "$root" show "$commit:Cargo.lock" >"$1/Cargo.lock"
    local crates
    crates=$(cd "$1" && cargo tree --edges normal --prefix none --format '{p} {f}')
    if grep -E "$3" <<<"$crates"; then fail "$1 depends on the crates above"; fi
    (cd "$1" && cargo run --quiet)
}

only_client() {
    run_project only-client "quorate = { git = 'file://$root', rev = '$commit', default-features = false }
tokio = { version = '1', features = ['macros', 'rt'] }" '^(clap|axum|hyper|zstd|quorate-(etcd|hadoop|legacy|storage)) |test-util' <<'RUST'
use quorate::client::{Client, ClientOptions, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    // A client connects only when it makes a call.
    Client::connect(ClientOptions::new(["127.0.0.1:7101"])).await?.close().await
}
RUST
}

only_supervision() {
    git -C "$root" show "$commit:crates/supervision/examples/hello.rs" |
        run_project only-supervision "actix-supervision = { git = 'file://$root', rev = '$commit' }
actix = '0.13'" '^quorate|test-util'
}

if (($# == 0)); then set -- git packages client supervision; fi
for part; do
    case $part in
        git) from_git ;;
        packages) from_packages ;;
        client) only_client ;;
        supervision) only_supervision ;;
        *) fail "unknown part $part; the parts are git, packages, client and supervision" ;;
    esac
    printf 'install test: %s ok\n' "$part"
done
