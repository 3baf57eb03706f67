#!/usr/bin/env bash
# Compares the puts and gets of two binaries: benches/versions.sh [--tls] OLD NEW [PAIRS [ROW ...]]
#
# Each binary runs a cluster of three nodes with 100,000 keys of 256 bytes. 64 clients share 4 connections. The rows:
#
#   put, get             the native protocol, with the binary's own client library
#   port-put, port-get   the etcd port of the leader, with the load generator of compare.sh; not with --tls
#   shards-put           like put, in a cluster with 16 shards
#
# The binaries take turns of one second, because the speed of a shared machine changes within seconds. The order changes
# from pair to pair. CPU is the time of the three nodes for one operation, without the client; it is steadier than the
# rate. Most turns meet no snapshot, so a median leaves those out, and the ratio of the totals includes them.
# Uses the ports 17101 to 17116.
set -euo pipefail
shopt -s inherit_errexit
export LC_ALL=C
usage() { echo "usage: $0 [--tls] OLD NEW [PAIRS [put|get|port-put|port-get|shards-put ...]]" >&2; exit 2; }
tls=
if [ "${1-}" = --tls ]; then tls=1; shift; fi
[ $# -ge 2 ] || usage
binaries=("$1" "$2")
pairs=${3:-30}
rows=("${@:4}")
if [ ${#rows[@]} = 0 ]; then
    if [ -n "$tls" ]; then rows=(put get shards-put); else rows=(put get port-put port-get shards-put); fi
fi
for row in "${rows[@]}"; do
    case $row$tls in put | get | port-put | port-get | shards-put | put1 | get1 | shards-put1) ;; *) usage ;; esac
done
if [[ ${rows[*]} == *port* ]]; then
    project=$(dirname "$0")/peers
    "${CARGO:-cargo}" build --release --locked --quiet --manifest-path "$project/Cargo.toml" --target-dir "$project/target"
    peers=$project/target/release/peers
fi
dir=$(mktemp -d)
pids=()
stop() {
    for pid in ${pids[*]}; do kill "$pid" || true; done
    pids=()
    wait
}
trap 'stop; rm -rf "$dir"' EXIT

if [ -n "$tls" ]; then
    "${binaries[0]}" cert "$dir/certificates" > /dev/null
    export QUORATE_CERTIFICATES=$dir/certificates/node
fi

# Starts the cluster of binary $1 with $2 shards, and writes its keys.
start() {
    local config=$dir/$1.toml node
    for node in 1 2 3; do
        printf '[[cluster.nodes]]\nid = %s\naddress = "127.0.0.1:171%s%s"\n' $node "$1" $node
    done > "$config"
    printf '[cluster]\nid = "bench"\nshards = %s\n[log]\nlevel = "error"\n' "$2" >> "$config"
    if [ -n "$tls" ]; then
        printf '[security]\ncertificates = "%s"\n' "$QUORATE_CERTIFICATES" >> "$config"
    elif [ "$2" = 1 ]; then
        printf '[etcd]\naddress = "127.0.0.{id}:171%s6"\n' "$1" >> "$config"
    fi
    pids[$1]=
    for node in 1 2 3; do
        "${binaries[$1]}" node --id $node --config "$config" --data "$dir/data/$1-$node" &> /dev/null &
        pids[$1]+=" $!"
    done
    "${binaries[$1]}" put ready yes --config "$config" --timeout 60s > /dev/null
    "${binaries[$1]}" bench get --config "$config" --keys 100000 --value-size 256 --warmup 0 --seconds 1 &> /dev/null
}

# Prints the number of operations that binary $1 serves for the row $2 in one second.
operations() {
    local load=(--clients 64 --conns 4 --keys 100000 --value-size 256 --warmup 0 --seconds 1 --json)
    if [[ $2 == port-* ]]; then
        "$peers" etcd --op "${2#*-}" --endpoints "127.0.0.1:171${1}6,127.0.0.2:171${1}6,127.0.0.3:171${1}6" "${load[@]}"
    else
        "${binaries[$1]}" bench "${2#*-}" --config "$dir/$1.toml" --no-fill "${load[@]}"
    fi | grep -o '"operations":[0-9]*' | sed -n "1s/.*://p"
}

# Prints the CPU time of the nodes of binary $1 in nanoseconds.
cpu() {
    for pid in ${pids[$1]}; do cat "/proc/$pid"/task/*/schedstat; done | awk '{ sum += $1 } END { printf "%.0f", sum }'
}

# Prints the operations of a turn of binary $1 for the row $2, and their CPU time.
turn() {
    local before count
    before=$(cpu "$1")
    count=$(operations "$1" "$2")
    echo "$count $(($(cpu "$1") - before))"
}

# Prints the median of the numbers on standard input.
median() { sort -n | awk '{ all[NR] = $1 } END { printf "%.3f", (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2 }'; }

printf '%-10s %9s %9s %6s %11s %11s %6s\n' ROW OLD/S NEW/S RATIO OLD_CPU_US NEW_CPU_US RATIO
running=
for row in "${rows[@]}"; do
    shards=1
    if [ "$row" = shards-put ]; then shards=16; fi
    if [ $shards != "$running" ]; then
        stop
        rm -rf "$dir/data"
        running=$shards
        for side in 0 1; do
            start $side $shards
            # A new cluster is slower until it has created its log files, and faster until its history is full.
            for _ in {1..15}; do operations $side put > /dev/null; done
        done
    fi
    : > "$dir/pairs"
    for ((pair = 0; pair < pairs; pair++)); do
        for side in $((pair % 2)) $((1 - pair % 2)); do turns[side]=$(turn $side "$row"); done
        echo "${turns[*]}" | tee -a "$dir/pairs" | awk -v row="$row" '{ old = $2 / $1 / 1000; new = $4 / $3 / 1000
            printf "%-10s %9d %9d %6.3f %11.1f %11.1f %6.3f\n", row, $1, $3, $3 / $1, old, new, new / old }'
    done
    printf '%s: median ratio of the rate %s, of the CPU time %s; ratio of the total CPU time %s\n' "$row" \
        "$(awk '{ print $3 / $1 }' "$dir/pairs" | median)" "$(awk '{ print $4 / $3 / ($2 / $1) }' "$dir/pairs" | median)" \
        "$(awk '{ for (i = 1; i <= 4; i++) s[i] += $i } END { printf "%.3f", s[4] / s[3] / (s[2] / s[1]) }' "$dir/pairs")"
done
