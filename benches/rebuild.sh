#!/usr/bin/env bash
# Measures the time from an edit until its tests can start: benches/rebuild.sh SINGLE_CRATE
#
# SINGLE_CRATE is a checkout from before the workspace (7ceb3fe). For supervision, storage and MapReduce, it appends a
# function to a file in both checkouts, and takes it out again at the end. Here it builds all tests of the crate. There
# it builds only the unit tests, so the ratio is a lower bound. The first builds are not measured.
set -euo pipefail
export LC_ALL=C
[ $# -eq 1 ] || { echo "usage: $0 SINGLE_CRATE" >&2; exit 2; }
old=$(realpath "$1")
new=$(realpath "$(dirname "$0")/..")
declare -A sizes
trap 'for file in "${!sizes[@]}"; do truncate --size "${sizes[$file]}" "$file"; done' EXIT

# Edits the file $2 of the checkout $1, and sets `took` to the seconds that a build with the other arguments needs.
measure() {
    local build=(cargo test --quiet --locked --no-run "${@:3}") began
    cd "$1"
    "${build[@]}"
    sizes[$1/$2]=$(stat --format %s "$2")
    printf '\n#[allow(dead_code)]\nfn edited() -> u64 {\n    %s\n}\n' $RANDOM >> "$2"
    began=$EPOCHREALTIME
    "${build[@]}"
    took=$(echo "$began $EPOCHREALTIME" | awk '{ print $2 - $1 }')
}

echo "seconds: one crate, workspace, ratio"
while read -r crate before now; do
    measure "$old" "src/$before" --lib
    before=$took
    measure "$new" "$now" --package "$crate"
    echo "$before $took" | awk -v crate="$crate" '{ printf "%-18s %6.1f %6.1f %6.1f\n", crate, $1, $2, $1 / $2 }'
done << 'END'
actix-supervision actors/supervision/port.rs crates/supervision/src/port.rs
quorate-storage   storage/log.rs             crates/storage/src/log.rs
quorate-mapreduce mapreduce/merge.rs         crates/mapreduce/src/engine/merge.rs
END
