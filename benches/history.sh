#!/usr/bin/env bash
# Measures the memory and the disk of a node whose history is always full: benches/history.sh BINARY [SECONDS]
#
# Three nodes overwrite 47 MiB with values of 16 KiB. Prints the highest values of any node, sampled each second. Uses
# the ports 17131 to 17133.
set -euo pipefail
export LC_ALL=C
[ $# -ge 1 ] || { echo "usage: $0 BINARY [SECONDS]" >&2; exit 2; }
binary=$1
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT

for node in 1 2 3; do
    printf '[[cluster.nodes]]\nid = %s\naddress = "127.0.0.1:1713%s"\n' $node $node
done > "$dir/cluster.toml"
printf '[cluster]\nid = "bench"\n' >> "$dir/cluster.toml"
config=(--config "$dir/cluster.toml")
"$binary" up "${config[@]}" --data "$dir/data" &> /dev/null &
until "$binary" status "${config[@]}" &> /dev/null; do kill -0 $! && sleep 0.2; done

"$binary" bench put "${config[@]}" --value-size 16384 --keys 3000 --conns 4 --seconds "${2:-600}" --json > "$dir/bench" &
while kill -0 $! 2> /dev/null; do
    "$binary" status "${config[@]}" --json >> "$dir/status" || true
    sleep 1
done

# Prints the highest number with the name $1 in the JSON of the file $2.
highest() { grep -o "\"$1\":[0-9.]*" "$dir/$2" | cut -d: -f2 | sort -n | tail -1; }
for name in operations_per_s errors longest_pause_us; do echo "$name $(highest $name bench)"; done
for name in history_bytes memory_bytes disk_bytes; do echo "$name $(($(highest $name status) >> 20)) MiB"; done
