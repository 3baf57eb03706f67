#!/usr/bin/env bash
# Compares many shards with one on the same disk: benches/shards.sh BINARY [SECONDS]
#
# Three nodes overwrite 47 MiB with values of 16 KiB: with 16 shards on 500 MB, with 64 on 1 GB, and with 64 without a
# limit. Each is compared with one shard. DISK and MEMORY are those of one node at the end. Uses the ports 17121 to
# 17123.
set -euo pipefail
export LC_ALL=C
[ $# -ge 1 ] || { echo "usage: $0 BINARY [SECONDS]" >&2; exit 2; }
binary=$1
seconds=${2:-40}
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT

# Prints the first number with the name $1 in the JSON on standard input.
field() { grep -o "\"$1\":[0-9.]*" | sed -n '1s/.*://p'; }

# Measures $1 shards with a disk of $2 bytes, and prints a line. $3 is the rate to compare with.
measure() {
    for node in 1 2 3; do
        printf '[[cluster.nodes]]\nid = %s\naddress = "127.0.0.1:1712%s"\n' $node $node
    done > "$dir/cluster.toml"
    printf '[cluster]\nid = "bench"\nshards = %s\n[node]\nmax_disk_bytes = %s\n' "$1" "$2" >> "$dir/cluster.toml"
    local config=(--config "$dir/cluster.toml")
    "$binary" up "${config[@]}" --data "$dir/data" &> /dev/null &
    until "$binary" status "${config[@]}" &> /dev/null; do kill -0 $! && sleep 0.2; done
    # It exits with 1 after errors, which are counted below.
    "$binary" bench put "${config[@]}" --value-size 16384 --keys 3000 --conns 4 --seconds "$seconds" --json \
        > "$dir/bench" || true
    "$binary" status "${config[@]}" --json > "$dir/status" || true
    kill $! && wait
    rm -rf "$dir/data"
    rate=$(field operations_per_s < "$dir/bench")
    echo "$1 $2 $rate ${3:-$rate} $(field longest_pause_us < "$dir/bench") $(field errors < "$dir/bench")" \
        "$(field disk_bytes < "$dir/status") $(field memory_bytes < "$dir/status")" |
        awk '{ printf "%6d %9d %7d %6.2f %9d %7d %9d %11d\n",
            $1, $2 / 1e6, $3, $3 / $4, $5 / 1000, $6, $7 / 2^20, $8 / 2^20 }'
}

echo "SHARDS  LIMIT_MB  PUTS/S  RATIO  PAUSE_MS  ERRORS  DISK_MIB  MEMORY_MIB"
for pair in "16 500000000" "64 1000000000" "64 0"; do
    read -r shards disk <<< "$pair"
    measure 1 "$disk"
    measure "$shards" "$disk" "$rate"
done
