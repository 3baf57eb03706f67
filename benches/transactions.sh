#!/usr/bin/env bash
# Compares transactions over 1, 2 and 8 shards: benches/transactions.sh BINARY [SECONDS [ROUNDS]]
#
# Three nodes have 16 shards. Each transaction puts 8 of 100,000 keys with values of 256 bytes. LATENCY_MS is the median
# latency of one client, and TXNS/S the rate of 64. Each figure is the median of three rounds of five seconds, and each
# RATIO compares it with that of one shard. Uses the ports 17131 to 17133.
set -euo pipefail
export LC_ALL=C
[ $# -ge 1 ] || { echo "usage: $0 BINARY [SECONDS [ROUNDS]]" >&2; exit 2; }
binary=$1
seconds=${2:-5}
rounds=${3:-3}
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT

for node in 1 2 3; do
    printf '[[cluster.nodes]]\nid = %s\naddress = "127.0.0.1:1713%s"\n' $node $node
done > "$dir/cluster.toml"
printf '[cluster]\nid = "bench"\nshards = 16\n' >> "$dir/cluster.toml"
config=(--config "$dir/cluster.toml")
"$binary" up "${config[@]}" --data "$dir/data" &> /dev/null &
until "$binary" status "${config[@]}" &> /dev/null; do kill -0 $! && sleep 0.2; done

# Measures transactions over $1 shards with $2 clients, and adds the first number with the name $3 to a file.
measure() {
    "$binary" bench txn "${config[@]}" --txn-shards "$1" --clients "$2" --conns 4 --seconds "$seconds" --json \
        > "$dir/bench" || { cat "$dir/bench" >&2; exit 1; }
    grep -o '"txn":.*' "$dir/bench" | grep -o "\"$3\":[0-9.]*" | sed -n '1s/.*://p' >> "$dir/$3.$1"
}

median() { sort -g "$dir/$1" | sed -n "$(((rounds + 1) / 2))p"; }

# The cases take turns, so that a disturbance does not hit all rounds of one.
for _ in $(seq "$rounds"); do
    for shards in 1 2 8; do
        measure $shards 1 p50
        measure $shards 64 operations_per_s
    done
done

echo "SHARDS  LATENCY_MS  RATIO  TXNS/S  RATIO"
for shards in 1 2 8; do
    echo "$shards $(median p50.$shards) $(median p50.1) $(median operations_per_s.$shards)" \
        "$(median operations_per_s.1)" |
        awk '{ printf "%6d %11.2f %6.2f %7d %6.2f\n", $1, $2 / 1000, $2 / $3, $4, $4 / $5 }'
done
