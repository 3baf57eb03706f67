#!/usr/bin/env bash
# Measures the memory of a node with a store of 1 GiB: benches/memory.sh BINARY [SECONDS]
#
# For each size of values, one node is filled, and then its keys are overwritten for SECONDS, which causes snapshots.
# Values of 4,100 bytes are those that the allocator rounds up most. Prints MiB. Uses the port 17141.
set -euo pipefail
export LC_ALL=C
[ $# -ge 1 ] || { echo "usage: $0 BINARY [SECONDS]" >&2; exit 2; }
binary=$1
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT
printf '[[cluster.nodes]]\nid = 1\naddress = "127.0.0.1:17141"\n[cluster]\nid = "bench"\n[log]\nlevel = "error"\n' \
    > "$dir/cluster.toml"

run() { "$binary" "$@" --config "$dir/cluster.toml"; }
memory() { awk -v name="$1:" '$1 == name { print int($2 / 1024) }' "/proc/$node/status"; }

echo "  VALUE    STORE   FILLED     PEAK"
for size in 100 4100 16384; do
    "$binary" node --id 1 --config "$dir/cluster.toml" --data "$dir/data" &
    node=$!
    run put ready yes --timeout 60s > /dev/null
    # A key of the benchmark has 13 bytes, and counts for 128 more.
    load=(--keys $(((1 << 30) / (size + 141))) --value-size $size --clients 512 --conns 4)
    run bench get "${load[@]}" --seconds 1 > /dev/null
    filled=$(memory VmRSS)
    run bench put "${load[@]}" --no-fill --seconds "${2:-30}" > /dev/null
    store=$(run status --json | grep -o '"bytes":[0-9]*' | sed -n '1s/.*://p')
    printf '%7d %8d %8d %8d\n' $size $((store >> 20)) "$filled" "$(memory VmHWM)"
    kill $node
    wait $node
    rm -r "$dir/data"
done
