#!/usr/bin/env bash
# Compares the CPU time of 1, 16 and 256 shards: benches/shard-cost.sh BINARY [OLD]
#
# Each cluster has three nodes, and CPU is the time of all their threads, without the client. The clusters first idle
# side by side. Then they take turns at puts of 64 clients, which share 4 connections or have one each, and each figure
# is the median of three rounds. RATIO compares with one shard of BINARY. OLD runs another cluster with one shard.
# Takes 150 s, and uses the ports 17141 to 17173.
set -euo pipefail
export LC_ALL=C
[ $# -ge 1 ] || { echo "usage: $0 BINARY [OLD]" >&2; exit 2; }
binaries=("$1" "$1" "$1" "${@:2:1}")
names=(new new new old)
shards=(1 16 256 1)
clusters=("${!binaries[@]}")
idle_seconds=20
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT

# Runs a command of the client in cluster $1.
run() { "${binaries[$1]}" "${@:2}" --config "$dir/$1.toml"; }

start() {
    for node in 1 2 3; do
        printf '[[cluster.nodes]]\nid = %s\naddress = "127.0.0.1:171%s%s"\n' $node $((4 + $1)) $node
    done > "$dir/$1.toml"
    printf '[cluster]\nid = "bench"\nshards = %s\n' "${shards[$1]}" >> "$dir/$1.toml"
    for node in 1 2 3; do
        "${binaries[$1]}" node --id $node --config "$dir/$1.toml" --data "$dir/$1-$node" &> /dev/null &
        pids[$1]+=" $!"
    done
    run "$1" put ready yes --timeout 60s > /dev/null
}

# Prints the CPU time of cluster $1 in nanoseconds, and the time in seconds. Clock ticks are too coarse for idle nodes.
clocks() {
    for pid in ${pids[$1]}; do cat "/proc/$pid"/task/*/schedstat; done |
        awk -v now="$EPOCHREALTIME" '{ sum += $1 } END { printf "%.0f %s\n", sum, now }'
}

# Prints the CPU time of cluster $1 in milliseconds per second, since `clocks` printed $2.
usage() { echo "$2 $(clocks "$1")" | awk '{ print ($3 - $1) / 1e6 / ($4 - $2) }'; }

# Prints the CPU time of a put in microseconds, and the puts per second, of cluster $1 with $2 connections. The time in
# which the clients open and close their sessions does not count.
measure() {
    local before used
    run "$1" bench put --clients 64 --conns "$2" --keys 10000 --warmup 1 --seconds 3 --json > "$dir/bench" &
    sleep 1.1
    before=$(clocks "$1")
    sleep 2.8
    used=$(usage "$1" "$before")
    wait $!
    grep -o '"operations_per_s":[0-9]*' "$dir/bench" | awk -F: -v used="$used" 'NR == 1 { print 1000 * used / $2, $2 }'
}

for cluster in "${clusters[@]}"; do start "$cluster"; done
# In this time, the leaders move to their preferred nodes.
sleep 15

for cluster in "${clusters[@]}"; do before[cluster]=$(clocks "$cluster"); done
sleep $idle_seconds
echo "idle"
echo "BINARY  SHARDS  CPU_MS/S  RATIO"
for cluster in "${clusters[@]}"; do
    echo "${names[cluster]} ${shards[cluster]} $(usage "$cluster" "${before[cluster]}")"
done | awk 'NR == 1 { one = $3 } { printf "%-6s %7d %9.1f %6.2f\n", $1, $2, $3, $3 / one }'

# A new cluster is slower until it has created its log files.
for cluster in "${clusters[@]}"; do measure "$cluster" 4 > /dev/null; done
for conns in 4 64; do
    measured=("${clusters[@]}")
    # 64 clients with a session in each of 256 shards would spend the whole round opening them.
    [ $conns = 4 ] || unset 'measured[2]'
    for _ in 1 2 3; do
        for cluster in "${measured[@]}"; do measure "$cluster" $conns >> "$dir/$cluster-$conns.rounds"; done
    done
    printf '\nputs of 64 clients on %s connections\n' $conns
    echo "BINARY  SHARDS  CPU_US/PUT  RATIO  PUTS/S  RATIO"
    for cluster in "${measured[@]}"; do
        echo "${names[cluster]} ${shards[cluster]} $(sort -n "$dir/$cluster-$conns.rounds" | sed -n 2p)"
    done | awk 'NR == 1 { cpu = $3; rate = $4 }
        { printf "%-6s %7d %11.1f %6.2f %7d %6.2f\n", $1, $2, $3, $3 / cpu, $4, $4 / rate }'
done
