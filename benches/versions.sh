#!/usr/bin/env bash
# Compares the puts and gets of two binaries: benches/versions.sh [--tls] OLD NEW [PAIRS]
#
# Each binary runs a cluster of three nodes, and measures it with its own client: 64 clients on 4 connections. The
# binaries take turns, and the order changes from pair to pair. Uses the ports 17101 to 17103 and 17111 to 17113.
set -euo pipefail
export LC_ALL=C
tls=
if [ "${1-}" = --tls ]; then tls=1; shift; fi
[ $# -ge 2 ] || { echo "usage: $0 [--tls] OLD NEW [PAIRS]" >&2; exit 2; }
binaries=("$1" "$2")
pairs=${3:-10}
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT

# Prints the operations per second of binary $1 for the operation $2.
rate() {
    "${binaries[$1]}" bench "$2" --config "$dir/$1.toml" --clients 64 --conns 4 --keys 10000 --seconds 3 --json |
        grep -o '"operations_per_s":[0-9]*' | sed -n "1s/.*://p"
}

if [ -n "$tls" ]; then
    "${binaries[0]}" cert "$dir/certificates" > /dev/null
    export QUORATE_CERTIFICATES=$dir/certificates/node
fi

for side in 0 1; do
    for node in 1 2 3; do
        printf '[[cluster.nodes]]\nid = %s\naddress = "127.0.0.1:171%s%s"\n' $node $side $node
    done > "$dir/$side.toml"
    printf '[cluster]\nid = "bench"\n[log]\nlevel = "error"\n' >> "$dir/$side.toml"
    if [ -n "$tls" ]; then printf '[security]\ncertificates = "%s"\n' "$QUORATE_CERTIFICATES" >> "$dir/$side.toml"; fi
    "${binaries[$side]}" up --config "$dir/$side.toml" --data "$dir/$side" &> /dev/null &
    "${binaries[$side]}" put ready yes --config "$dir/$side.toml" --timeout 60s > /dev/null
    # A new cluster is slower until it has created its log files, and faster until its history is full.
    for _ in 1 2 3 4 5 6; do rate $side put > /dev/null; done
done

echo "operations per second: old, new, ratio"
for op in put get; do
    for ((pair = 0; pair < pairs; pair++)); do
        for side in $((pair % 2)) $((1 - pair % 2)); do
            rates[side]=$(rate $side $op)
        done
        echo "$op ${rates[*]}" | awk '{ printf "%s %10d %10d %6.3f\n", $1, $2, $3, $3 / $2 }'
    done | tee "$dir/pairs"
    sort -n -k4 "$dir/pairs" | awk -v op=$op '{ ratios[NR] = $4 }
        END { printf "%s median ratio %.3f\n", op, (ratios[int((NR + 1) / 2)] + ratios[int(NR / 2) + 1]) / 2 }'
done
