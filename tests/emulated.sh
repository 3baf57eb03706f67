#!/usr/bin/env bash
# Runs three nodes under an emulator: a put, a crash of all nodes, a get and a word count. `quorate up` cannot
# do this, because it would start its nodes without the emulator.
#
# Usage: tests/emulated.sh EMULATOR [OPTION...] PROGRAM
set -euo pipefail
program=("$@")
dir=$(mktemp -d)
nodes=()

start() {
    for id in 1 2 3; do
        "${program[@]}" node --id "$id" --config "$dir/cluster.toml" --data "$dir/data" 2>>"$dir/n$id.log" &
        nodes+=($!)
    done
}

crash() {
    kill -KILL "${nodes[@]}" || true
    wait
    nodes=()
} 2>/dev/null

finish() {
    if (($? != 0)); then tail -n 20 "$dir"/*.log >&2 || true; fi
    crash
    rm -rf "$dir"
}
trap finish EXIT

expect() {
    if [[ $1 != "$2" ]]; then
        printf 'emulated cluster: expected "%s", found "%s"\n' "$2" "$1" >&2
        exit 1
    fi
}

# A loopback address of its own keeps the ports from those of other runs. Emulated code is slow, so timeouts are long.
host=127.$((1 + RANDOM % 250)).$((RANDOM % 250)).1
{
    printf '[raft]\nelection_timeout_ms = 5000\n[mapreduce]\nenabled = true\nworker_timeout_ms = 120000\n'
    printf '[cluster]\nid = "emulated"\n'
    for id in 1 2 3; do printf '[[cluster.nodes]]\nid = %d\naddress = "%s:2300%d"\n' "$id" "$host" "$id"; done
} >"$dir/cluster.toml"
options=(--endpoints "$host:23001,$host:23002,$host:23003" --timeout 5m)

start
expect "$("${program[@]}" put greeting hello "${options[@]}")" 'version 1'
crash
start
expect "$("${program[@]}" get greeting "${options[@]}")" hello
echo 'to be or not to be' >"$dir/words"
"${program[@]}" mr run wc --input "$dir/words" --output "$dir/counts" --cluster "${options[@]}"
expect "$(sort "$dir"/counts/part-*)" $'be\t2\nnot\t1\nor\t1\nto\t2'
printf 'emulated cluster: ok\n'
