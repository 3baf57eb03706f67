#!/usr/bin/env bash
# Compares the CPU time of a node with logins on and off, and with an earlier binary:
# benches/logins.sh BINARY EARLIER_BINARY [ROUNDS]
#
# Three clusters of one member take turns at puts and gets of 64 clients through etcd's API, in an order that changes
# from round to round. With logins on, the clients are a user with a password and a role. A single member has the least
# other work, so logins have their largest share there. Needs curl. Takes two minutes, and uses six ports from 17141 or
# PORT on. PEERS names a load generator that is already built.
set -euo pipefail
export LC_ALL=C
[ $# -ge 2 ] || { echo "usage: $0 BINARY EARLIER_BINARY [ROUNDS]" >&2; exit 2; }
binaries=("$2" "$1" "$1")
rounds=${3:-9}
manifest=$(dirname "$0")/peers/Cargo.toml
peers=${PEERS:-$(dirname "$0")/peers/target/release/peers}
[ -n "${PEERS-}" ] || cargo build --quiet --release --locked --manifest-path "$manifest" --target-dir "${peers%/release/*}"
dir=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$dir"' EXIT
port=${PORT:-17141}
tokens=("" "" "")

call() { curl --silent --show-error --fail --noproxy '*' "127.0.0.1:$((port + 2))/v3/auth/$1" --data "$2"; }
ticks() { awk '{ print $14 + $15 }' "/proc/${pids[$1]}/stat"; }

# Prints the microseconds of CPU time that node $1 takes for the operation $2.
measure() {
    local before count
    before=$(ticks "$1")
    count=$(ETCD_TOKEN=${tokens[$1]} "$peers" etcd --endpoints "127.0.0.1:$((port + $1))" --op "$2" --keys 10000 \
        --conns 4 --seconds 2 --warmup 0 --json | grep -o '"operations":[0-9]*' | sed -n '1s/.*://p')
    echo "$before $(ticks "$1") $(getconf CLK_TCK) $count" | awk '{ print 1e6 * ($2 - $1) / $3 / $4 }'
}

for side in 0 1 2; do
    client=http://127.0.0.1:$((port + side))
    peer=http://127.0.0.1:$((port + 3 + side))
    "${binaries[side]}" etcd --data-dir "$dir/$side" --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --log-level error &> /dev/null &
    pids[side]=$!
    "$peers" leader --endpoints "${client#http://}" > /dev/null
done
{
    call user/add '{"name": "root", "password": "root"}'
    call user/grant '{"user": "root", "role": "root"}'
    call user/add '{"name": "bench", "password": "bench"}'
    call role/add '{"name": "bench"}'
    call role/grant '{"name": "bench", "perm": {"permType": "READWRITE", "key": "AA==", "range_end": "AA=="}}'
    call user/grant '{"user": "bench", "role": "bench"}'
    call enable '{}'
} > /dev/null
tokens[2]=$(call authenticate '{"name": "bench", "password": "bench"}' | sed 's/.*"token":"\([^"]*\)".*/\1/')
# A new node is slower until it has created its log files.
for side in 0 1 2; do for _ in 1 2; do measure $side put > /dev/null; done; done

echo "OP   EARLIER_US  OFF_US   ON_US  OFF/EARLIER  ON/OFF"
for op in put get; do
    for ((round = 0; round < rounds; round++)); do
        for turn in 0 1 2; do
            side=$(((round + turn) % 3))
            times[side]=$(measure $side $op)
        done
        echo "$op ${times[*]}" | awk '{ printf "%s %11.1f %7.1f %7.1f %12.3f %7.3f\n", $1, $2, $3, $4, $3 / $2, $4 / $3 }'
    done | tee "$dir/rounds"
    for column in 5 6; do
        sort -n -k$column "$dir/rounds" | awk -v column=$column '{ ratios[NR] = $column }
            END { printf "%.3f ", (ratios[int((NR + 1) / 2)] + ratios[int(NR / 2) + 1]) / 2 }'
    done | awk -v op=$op '{ printf "median ratios of a %s: off/earlier %s, on/off %s\n", op, $1, $2 }'
done
