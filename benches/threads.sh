#!/usr/bin/env bash
# Compares the default threads of a node with a single one: benches/threads.sh BINARY [PAIRS [OPTION...]]
#
# Two clusters of one node with 16 shards take turns at puts of 512 clients on 4 connections, and the order changes from
# pair to pair. OPTIONs of `quorate bench` replace this load. CPU is the processor use of the node, where 100 is one
# processor; the client needs some too. Takes 45 s, and uses the ports 17131 and 17132, or PORT and the next one.
set -euo pipefail
export LC_ALL=C
[ $# -ge 1 ] || { echo "usage: $0 BINARY [PAIRS [OPTION...]]" >&2; exit 2; }
binary=$1
pairs=${2:-7}
load=("${@:3}")
[ ${#load[@]} -gt 0 ] || load=(--clients 512 --conns 4)
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT
settings=("arbiters = 1" "")

# Prints the CPU time of node $1 in clock ticks, and the time in seconds.
clocks() { echo "$(awk '{ print $14 + $15 }' "/proc/${pids[$1]}/stat") $EPOCHREALTIME"; }

# Prints the puts per second of node $1, and its processor use.
measure() {
    local before rate
    before=$(clocks "$1")
    rate=$("$binary" bench put --config "$dir/$1.toml" --direct "${load[@]}" --seconds 2 --warmup 0 --json |
        grep -o '"operations_per_s":[0-9]*' | sed -n '1s/.*://p')
    echo "$rate $before $(clocks "$1") $(getconf CLK_TCK)" | awk '{ print $1, 100 * ($4 - $2) / $6 / ($5 - $3) }'
}

for side in 0 1; do
    printf '[cluster]\nid = "bench"\nshards = 16\n[[cluster.nodes]]\nid = 1\naddress = "127.0.0.1:%s"\n' \
        $((${PORT:-17131} + side)) > "$dir/$side.toml"
    printf '[log]\nlevel = "error"\n[runtime]\n%s\n' "${settings[side]}" >> "$dir/$side.toml"
    "$binary" node --id 1 --config "$dir/$side.toml" --data "$dir/$side" &> /dev/null &
    pids[side]=$!
    "$binary" put ready yes --config "$dir/$side.toml" --timeout 60s > /dev/null
    # A new node is slower until it has created its log files, and faster until its history is full.
    for _ in 1 2 3; do measure $side > /dev/null; done
done

echo "ONE_THREAD  CPU     DEFAULT  CPU   RATIO"
for ((pair = 0; pair < pairs; pair++)); do
    for side in $((pair % 2)) $((1 - pair % 2)); do
        results[side]=$(measure $side)
    done
    echo "${results[*]}" | awk '{ printf "%10d %4d  %10d %4d  %6.3f\n", $1, $2, $3, $4, $3 / $1 }'
done | tee "$dir/pairs"
sort -n -k5 "$dir/pairs" | awk '{ ratios[NR] = $5 }
    END { printf "median ratio %.3f\n", (ratios[int((NR + 1) / 2)] + ratios[int(NR / 2) + 1]) / 2 }'
