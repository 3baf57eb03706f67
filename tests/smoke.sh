#!/usr/bin/env bash
# Smoke test of `quorate up`: starts a cluster, writes and reads a key, takes a lock, runs jobs, stops it, and checks
# that no process or listening port is left. Needs bash and coreutils, and cargo unless PROGRAM is given.
#
# Usage: tests/smoke.sh [PROGRAM [HOST]]. HOST is `localhost` or a loopback address, for the addresses of the nodes.
set -euo pipefail
program=${1:+$(realpath "$1")}
host=${2:-127.0.0.1}
cd "$(dirname "$0")/.."

dir=$(mktemp -d)
up=
finish() {
    local code=$?
    if [[ -n $up ]] && kill -0 "$up" 2>/dev/null; then
        kill -KILL "$up" # this also ends its nodes
        wait "$up" 2>/dev/null || true
    fi
    if ((code != 0)); then
        printf 'smoke test: FAILED (exit code %d). Output of the cluster:\n' "$code" >&2
        cat "$dir/ready" "$dir/log" >&2 2>/dev/null || true
    fi
    rm -rf "$dir"
}
trap finish EXIT

fail() {
    printf 'smoke test: %s\n' "$1" >&2
    exit 1
}

# Succeeds if a process listens on this port.
is_listening() { (: <>"/dev/tcp/$host/$1") 2>/dev/null; }

# These ports are below the ephemeral range, so the kernel does not give them to other programs.
ports=()
while ((${#ports[@]} < 3)); do
    port=$((20000 + RANDOM % 10000))
    if ! is_listening "$port" && [[ " ${ports[*]-} " != *" $port "* ]]; then
        ports+=("$port")
    fi
done

config="$dir/cluster.toml"
endpoints=
printf '[cluster]\nid = "smoke"\n[mapreduce]\nenabled = true\n' >"$config"
for i in 0 1 2; do
    printf '[[cluster.nodes]]\nid = %d\naddress = "%s:%d"\n' "$((i + 1))" "$host" "${ports[i]}" >>"$config"
    endpoints+="${endpoints:+,}$host:${ports[i]}"
done

if [[ -z $program ]]; then
    # Unlike `cargo build`, this reuses the program of the tests.
    cargo test --quiet --locked --no-run --test supervision
    program=${CARGO_TARGET_DIR:-target}/debug/quorate
fi
quorate() { "$program" "$@"; }
export QUORATE_ENDPOINTS=$endpoints

"$program" up --config "$config" --data "$dir/data" >"$dir/ready" 2>"$dir/log" &
up=$!

for ((i = 0; ; i++)); do
    if [[ -s "$dir/ready" ]]; then break; fi
    kill -0 "$up" 2>/dev/null || fail "the cluster exited before it was ready"
    ((i < 300)) || fail "the cluster is not ready after 30 s"
    sleep 0.1
done
read -r first <"$dir/ready"
[[ $first == 'Cluster "smoke" is ready'* ]] || fail "unexpected output: $first"

output=$(quorate put greeting hello)
[[ $output == "version 1" ]] || fail "put printed: $output"
output=$(quorate get greeting)
[[ $output == "hello" ]] || fail "get printed: $output"
quorate status >"$dir/status" || fail "status failed: $(cat "$dir/status")"
output=$(quorate lock smoke -- echo held)
[[ $output == "held" ]] || fail "the command under a lock printed: $output"

echo 'to be or not to be' >"$dir/words"
quorate mr run wc --input "$dir/words" --output "$dir/counts" --cluster >"$dir/job" 2>&1 ||
    fail "the word count failed: $(cat "$dir/job")"
output=$(sort "$dir"/counts/part-*)
[[ $output == $'be\t2\nnot\t1\nor\t1\nto\t2' ]] || fail "the word count wrote: $output"
quorate mr run --mapper 'tr a-z A-Z' --reducers 0 --input "$dir/words" --output "$dir/upper" >"$dir/job" 2>&1 ||
    fail "the job with a command failed: $(cat "$dir/job")"
output=$(cat "$dir"/upper/part-*)
[[ $output == 'TO BE OR NOT TO BE' ]] || fail "the job with a command wrote: $output"

kill -TERM "$up"
code=0
wait "$up" || code=$?
up=
((code == 0)) || fail "the cluster exited with code $code"
for line in /proc/[0-9]*/cmdline; do
    words=$(tr '\0' ' ' 2>/dev/null <"$line" || true)
    [[ $words != *"$dir/data"* ]] || fail "a process is still running: $words"
done
if [[ ! -d /proc ]]; then
    [[ $(ps -A -ww -o args=) != *"$dir/data"* ]] || fail "a process is still running"
fi
for port in "${ports[@]}"; do
    ! is_listening "$port" || fail "port $port is still in use"
done
printf 'smoke test: ok\n'
