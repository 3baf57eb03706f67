#!/usr/bin/env bash
# Compares transfers to one account by 64 and by 1,000 clients: benches/hot-key.sh BINARY [SECONDS]
#
# Three nodes have 16 shards. CPU_MS is the CPU time of all nodes for each transfer, and RATIO compares it with
# that of 64 clients. The script fails if a transfer does. Uses the ports 17141 to 17143.
set -euo pipefail
export LC_ALL=C
[ $# -ge 1 ] || { echo "usage: $0 BINARY [SECONDS]" >&2; exit 2; }
binary=$1
seconds=${2:-20}
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT

for node in 1 2 3; do
    printf '[[cluster.nodes]]\nid = %s\naddress = "127.0.0.1:1714%s"\n' $node $node
    printf 'data_dir = "%s/%s"\n' "$dir" $node
done > "$dir/cluster.toml"
printf '[cluster]\nid = "bench"\nshards = 16\n' >> "$dir/cluster.toml"
config=(--config "$dir/cluster.toml")
nodes=()
for node in 1 2 3; do
    "$binary" node "${config[@]}" --id $node &> /dev/null &
    nodes+=($!)
done
until "$binary" status "${config[@]}" &> /dev/null; do kill -0 "${nodes[@]}" && sleep 0.2; done

ticks() { for pid in "${nodes[@]}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }
transfers() { "$binary" incr "${config[@]}" --timeout 60s bench:hot 0; }

echo "CLIENTS  TRANSFERS/S  CPU_MS  RATIO"
for clients in 64 1000; do
    before="$(transfers) $(ticks) $(date +%s.%N)"
    "$binary" bench transfer "${config[@]}" --clients $clients --seconds "$seconds" --timeout 60s > "$dir/bench" ||
        { cat "$dir/bench" >&2; exit 1; }
    echo "$clients $before $(transfers) $(ticks) $(date +%s.%N)"
done | awk -v hz="$(getconf CLK_TCK)" '{
    cost = ($6 - $3) / hz * 1000 / ($5 - $2)
    if (NR == 1) first = cost
    printf "%7d %12d %7.2f %6.2f\n", $1, ($5 - $2) / ($7 - $4), cost, cost / first
}'
