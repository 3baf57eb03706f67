#!/usr/bin/env bash
# Compares the memory and the restart of two binaries: benches/versions-size.sh OLD NEW [KEYS [PAIRS]]
#
# Each binary runs one node, which gets KEYS keys with 100-byte values. The memory is what the node has grown by, without
# the history. A restart lasts from the start after `kill -9` to the first read; the binaries take turns. Uses the ports
# 17141 and 17142.
set -euo pipefail
export LC_ALL=C
[ $# -ge 2 ] || { echo "usage: $0 OLD NEW [KEYS [PAIRS]]" >&2; exit 2; }
binaries=("$1" "$2")
keys=${3:-5000000}
pairs=${4:-3}
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT

run() { "${binaries[side]}" "$@" --config "$dir/$side.toml"; }
start() {
    "${binaries[side]}" node --id 1 --config "$dir/$side.toml" --data "$dir/$side" &
    node=$!
    until run get ready --timeout 50ms &> /dev/null || (($? == 1)); do kill -0 $node; done
}
crash() { kill -9 $node; wait $node 2> /dev/null || true; }
memory() { awk '/VmRSS/ { printf "%.0f", $2 * 1024 }' "/proc/$node/status"; }
history() { run status --json | sed -n 's/.*"history_bytes":\([0-9]*\).*/\1/p'; }
row() { echo "$2" | awk -v name="$1" '{ printf "%-32s %8d %8d %6.3f\n", name, $1, $2, $2 / $1 }'; }

for side in 0 1; do
    printf '[[cluster.nodes]]\nid = 1\naddress = "127.0.0.1:1714%s"\n' $((side + 1)) > "$dir/$side.toml"
    printf '[cluster]\nid = "bench"\n[log]\nlevel = "error"\n' >> "$dir/$side.toml"
    start
    empty[side]=$(memory)
    run bench get --keys "$keys" --value-size 100 --clients 512 --conns 4 --seconds 3 > /dev/null
    kept=$(history)
    written[side]=$((($(memory) - empty[side] - ${kept:-0}) / keys))
    crash
done

echo "old, new, ratio"
row "bytes per key, written" "${written[*]}"
for ((pair = 0; pair < pairs; pair++)); do
    for side in $((pair % 2)) $((1 - pair % 2)); do
        began=$(date +%s%3N)
        start
        took[side]=$(($(date +%s%3N) - began))
        kept=$(history)
        restarted[side]=$((($(memory) - empty[side] - ${kept:-0}) / keys))
        crash
    done
    row "restart, ms" "${took[*]}"
done
row "bytes per key, after a restart" "${restarted[*]}"
