#!/usr/bin/env bash
# Compares the performance of Quorate, etcd and Redis on this machine.
#
#   quorate   Three node processes (`quorate up`). A put is acknowledged when a majority has synced it to disk, and is
#             applied exactly once, because each client has a session. Gets are linearizable. Load generator:
#             `quorate bench`, which uses the client library.
#   quorate-etcd
#             The same with `etcd.address`, measured through etcd's API with the load generator of etcd.
#   etcd      Three members. A put is acknowledged when a majority has synced it to disk. Gets are linearizable. Default
#             settings, except that the history is compacted every minute and the space quota is 32 GiB, because etcd
#             rejects writes at the quota. Load generator: `peers etcd` (gRPC), with all connections to the leader.
#   redis     One server without replication: `--appendonly yes --appendfsync always`, no RDB snapshots. Load generator:
#             `peers redis`, with one connection per client. A baseline for disk and sockets, not an equivalent system.
#
# Each case is an operation at a number of clients, once with one connection per client (at most 64) and once with few
# connections. The load is a closed loop: each client has one request in flight, for a random existing key. Values are
# random bytes. The load generator uses one thread and competes with the measured system for processors; the report
# shows how much it uses. Only one system runs at a time, in an empty directory. The systems take turns in every
# round, in alternating order, so that other activity on the machine affects all of them. The report shows median,
# minimum and maximum of the rounds.
#
# The rows, in the order in which they are measured:
#
#   memory    The resident memory of a server process after all keys were written, as the mean of the processes.
#   restart   The servers are stopped and started together. The time until a read is answered.
#   list      One request for 100,000 keys with their values. Only through etcd's API.
#   watch     The time from sending a put until one watcher has its event, and until the last of 1000 watchers on 100
#             connections has it. Only through etcd's API.
#   rates     The cases above. Through etcd's API also txn: an update as Kubernetes makes it, which puts a key if it has
#             the known revision, and reads it otherwise.
#   failover  The longest pause of one writing client when the leader is killed with SIGKILL. A client of etcd's API is
#             connected to a follower, and repeats a put that takes 100 ms. Not for Redis.
#   kubernetes
#             The load of a Kubernetes cluster (benches/peers/src/kubernetes.rs), in a new cluster for each number of
#             nodes: first at the rate of these nodes, then at the highest. Only through etcd's API.
#   light     A new cluster is idle, and then gets 100 puts of 500 bytes a second, at its members in turn, with a watcher
#             at each. A wake-up is each time that a thread of a server gets a processor. Only through etcd's API.
#   start     64 clients put keys for the first 15 seconds of a new cluster. Only through etcd's API.
#   endurance The load of Kubernetes at the rate of the last number of nodes, while the leader is killed again and again. The
#             script fails if a request fails at a living member, a watcher is cancelled or misses an event, the rate is
#             not kept, or the memory still grows in the last third of the time. Only on request.
#
# Requires cargo, and etcd and redis-server or valkey-server to compare with (Debian: etcd-server, redis-server).
# Systems that are not installed are skipped. All servers listen on loopback. All data is in one directory, which is
# removed at the end, even after Ctrl-C. It must be on a disk, because syncs to a tmpfs cost nothing.
#
# A long run with large values: benches/compare.sh --rounds 1 --ops put --clients 64 --few-conns 64 --seconds 600 \
#     --value-size 16384 --only quorate,etcd --rows rates
#
# The report goes to standard output, progress to standard error.
set -euo pipefail
# A backtrace would hide the message of a failed load generator.
export LC_ALL=C RUST_LIB_BACKTRACE=0

usage() {
    cat <<'END'
Usage: benches/compare.sh [OPTIONS]

  --etcd-api         only etcd's API, briefly: --only quorate-etcd,etcd --rounds 1 --seconds 2 --kills 3
  --endurance        ten minutes of Kubernetes' load with a kill of the leader each minute:
                     --only quorate-etcd --rows endurance --rounds 1 --seconds 600 --kills 10 --period 30
  --rows "ROW ..."   what to measure ["memory restart list watch rates failover kubernetes light start"]
  --seconds S        measure each case for S seconds [5]
  --warmup S         run each case for S seconds first, without measuring [1]
  --rounds N         repeat all measurements N times [3]
  --clients "N ..."  numbers of clients ["1 64 512"]
  --few-conns N      number of connections in the cases with few connections [4]
  --cases "CASE ..." measure only these rates, each as OP:CLIENTS:CONNECTIONS
  --nodes "N ..."    numbers of nodes of Kubernetes, at least 1000 ["10000 100000"]
  --period S         Kubernetes compacts the history and lists all objects every S seconds [5]
  --keys N           number of keys [100000]
  --large            ten times as many keys
  --kills N          kill the leader N times in each round [5]
  --value-size N     size of a value in bytes, at most 1048576 [256]
  --ops "OP ..."     operations to measure: put, get, txn ["put get txn"]
  --only LIST        systems to measure, separated by commas ["quorate,quorate-etcd,etcd,redis"]
  --dir DIR          create the data directory in DIR, which must be on a disk [$TMPDIR or /tmp]
  --quorate FILE     measure this binary instead of building one
  --before FILE      also measure this earlier binary, as "before" and "before-etcd", unless --only names one
  --raw FILE         append each measurement to FILE, one JSON object per line
  --markdown         print the report as Markdown
  --json             print the report as JSON
  --help             print this help
END
}

seconds=5 warmup=1 rounds=3 clients="1 64 512" few_conns=4 keys=100000 only=quorate,quorate-etcd,etcd,redis
dir=${TMPDIR:-/tmp} quorate='' before='' raw='' format=text
rows_with_keys="memory restart list watch rates failover"
all_rows="$rows_with_keys kubernetes light start endurance"
rows="$rows_with_keys kubernetes light start"
value_size=256 ops="put get txn" kills=5 scale=1 cases='' nodes="10000 100000" period=5

say() { printf '%s\n' "$*" >&2; }
die() { say "compare.sh: $*"; exit 1; }
wrong() { say "compare.sh: $*"; usage >&2; exit 2; }

number() { # option value
    [[ $2 =~ ^[1-9][0-9]{0,6}$ ]] || wrong "$1 requires a number from 1 to 9999999, not '$2'"
}

while (($#)); do
    case $1 in
        --markdown) format=markdown; shift; continue ;;
        --etcd-api) only=quorate-etcd,etcd rounds=1 seconds=2 kills=3; shift; continue ;;
        --endurance) only=quorate-etcd rows=endurance rounds=1 seconds=600 kills=10 period=30; shift; continue ;;
        --large) scale=10; shift; continue ;;
        --json) format=json; shift; continue ;;
        --help | -h) usage; exit 0 ;;
    esac
    (($# >= 2)) || wrong "unknown option or missing value: $1"
    case $1 in
        --seconds) number "$1" "$2"; seconds=$2 ;;
        --warmup) number "$1" "$2"; warmup=$2 ;;
        --rounds) number "$1" "$2"; rounds=$2 ;;
        --clients) clients=$2 ;;
        --few-conns) number "$1" "$2"; few_conns=$2 ;;
        --keys) number "$1" "$2"; keys=$2 ;;
        --value-size) number "$1" "$2"; value_size=$2 ;;
        --ops) ops=$2 ;;
        --cases) cases=$2 ;;
        --nodes) nodes=$2 ;;
        --period) number "$1" "$2"; period=$2 ;;
        --rows) rows=$2 ;;
        --kills) number "$1" "$2"; kills=$2 ;;
        --only) only=$2 ;;
        --dir) dir=$(realpath -- "$2") ;;
        --quorate) quorate=$(realpath -- "$2") ;;
        --before) before=$(realpath -- "$2") ;;
        --raw) raw=$(realpath -- "$2") ;;
        *) wrong "unknown option: $1" ;;
    esac
    shift 2
done
read -ra clients <<<"$clients"
((${#clients[@]})) || wrong "--clients requires at least one number"
for n in "${clients[@]}"; do number --clients "$n"; done
read -ra ops <<<"$ops"
((${#ops[@]})) || wrong "--ops requires put, get or txn"
for op in "${ops[@]}"; do [[ $op =~ ^(put|get|txn)$ ]] || wrong "--ops requires put, get or txn, not '$op'"; done
for case in $cases; do
    [[ $case =~ ^(put|get|txn)(:[1-9][0-9]{0,3}){2}$ ]] || wrong "--cases requires OP:CLIENTS:CONNECTIONS, not '$case'"
done
read -ra nodes <<<"$nodes"
((${#nodes[@]})) || wrong "--nodes requires at least one number"
for n in "${nodes[@]}"; do number --nodes "$n"; done
read -ra rows <<<"$rows"
((${#rows[@]})) || wrong "--rows requires some of: $all_rows"
for row in "${rows[@]}"; do
    [[ " $all_rows " == *" $row "* ]] || wrong "--rows requires some of: $all_rows; not '$row'"
done
keys=$((keys * scale))
((keys <= 10000000)) || wrong "the number of keys is limited to 10000000"
((value_size <= 1048576)) || wrong "--value-size is limited to 1048576"
# The time limit in seconds for writing all keys; allows for 2 MB/s.
fill_within=$((120 + keys * (value_size + 256) / 2000000))
cd "$(dirname "$0")/.."

# --- Processes and cleanup --------------------------------------------------------------------------------------------

work=''
servers=() # PIDs of the running system
load=''    # PID of the load generator

alive() { kill -0 "$1" 2>/dev/null; }

stop_servers() {
    ((${#servers[@]})) || return 0
    kill -TERM "${servers[@]}" 2>/dev/null || true
    kill -CONT "${servers[@]}" 2>/dev/null || true
    local pid tries=0
    for pid in "${servers[@]}"; do
        while alive "$pid" && ((tries < 200)); do
            sleep 0.1
            tries=$((tries + 1))
        done
        if alive "$pid"; then
            say "process $pid does not stop; killing it"
            kill -KILL "$pid" 2>/dev/null || true
        fi
        wait "$pid" 2>/dev/null || true
    done
    servers=()
}

cleanup() {
    trap '' INT TERM HUP
    if [[ -n $load ]]; then kill -TERM "$load" 2>/dev/null || true; fi
    stop_servers
    wait
    if [[ -n $work ]]; then rm -rf -- "$work"; fi
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

# Prints the last lines of log files to explain a failure.
tail_of() {
    local file
    for file in "$@"; do
        [[ -s $file ]] || continue
        say "--- last lines of $(basename "$file"):"
        tail -n 8 -- "$file" >&2
    done
}

# Runs a load generator with a time limit. Its output goes to $work/out, its errors to $work/err. It runs in the
# background, so that Ctrl-C takes effect immediately. Sets cpu_s to its CPU time.
cpu_s=0
run_load() { # seconds command...
    local limit=$1 status=0
    shift
    times >"$work/times-before"
    timeout --kill-after=5 "$limit" "$@" >"$work/out" 2>"$work/err" &
    load=$!
    wait "$load" || status=$?
    load=''
    times >"$work/times-after"
    cpu_s=$(awk 'FNR == 2 { for (i = 1; i <= 2; i++) { split($i, t, /[ms]/); s[NR] += t[1] * 60 + t[2] } }
        END { printf "%.2f", s[4] - s[2] }' "$work/times-before" "$work/times-after")
    return "$status"
}

# --- Systems: each has start_X, ready_X, fill_X and load_X ------------------------------------------------------------

take_ports() { # count; sets ports, unless the system has run before
    ((${#ports[@]} == 0)) || return 0
    mapfile -t ports < <("$peers" ports "$1")
    ((${#ports[@]} == $1)) || die "no free ports"
}

start_quorate() { # [more configuration]
    take_ports 4
    local id
    {
        printf '[cluster]\nid = "compare"\n'
        for id in 1 2 3; do
            printf '\n[[cluster.nodes]]\nid = %d\naddress = "127.0.0.1:%d"\n' "$id" "${ports[id - 1]}"
        done
        printf '\n[launcher]\nready_timeout_s = 300\nmax_restarts = 1000\nbackoff_max_ms = 100\n%s\n' "${1:-}"
    } >"$work/quorate.toml"
    : >"$work/quorate.ready"
    "$quorate" up --config "$work/quorate.toml" --data "$work/data" --json \
        >"$work/quorate.ready" 2>"$work/quorate.log" &
    servers=($!)
}

ready_quorate() {
    until [[ -s $work/quorate.ready ]]; do
        alive "${servers[0]}" || return 1
        sleep 0.02
    done
}

# `quorate bench get` writes every key first.
fill_quorate() {
    run_load "$fill_within" "$quorate" bench get --config "$work/quorate.toml" --json --clients 64 --seconds 1 --warmup 0 \
        --keys "$keys" --value-size "$value_size"
}

load_quorate() { # op clients conns
    run_load $((warmup + seconds + 30)) "$quorate" bench "$1" --config "$work/quorate.toml" --json --no-fill \
        --clients "$2" --conns "$3" --seconds "$seconds" --warmup "$warmup" --keys "$keys" --value-size "$value_size"
}

start_quorate-etcd() {
    take_ports 4
    etcd_endpoints=127.0.0.1:${ports[3]},127.0.0.2:${ports[3]},127.0.0.3:${ports[3]}
    start_quorate "$(printf '[etcd]\naddress = "127.0.0.{id}:%d"' "${ports[3]}")"
}

start_etcd() {
    take_ports 6
    etcd_endpoints=127.0.0.1:${ports[0]},127.0.0.1:${ports[1]},127.0.0.1:${ports[2]}
    mkdir -p "$work/data"
    local id
    for id in 1 2 3; do start_member "$id"; done
}

start_member() { # id
    local id cluster='' client=http://127.0.0.1:${ports[$1 - 1]} peer=http://127.0.0.1:${ports[$1 + 2]}
    for id in 1 2 3; do cluster+="${cluster:+,}m$id=http://127.0.0.1:${ports[id + 2]}"; done
    etcd --name "m$1" --data-dir "$work/data/m$1" \
        --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
        --initial-cluster "$cluster" --initial-cluster-token compare --initial-cluster-state new \
        --quota-backend-bytes $((32 << 30)) --auto-compaction-mode periodic --auto-compaction-retention 1m \
        >"$work/etcd-$1.log" 2>&1 &
    servers[$1 - 1]=$!
}

ready_etcd() { run_load 300 "$peers" leader --endpoints "$etcd_endpoints"; }

load_etcd() { # op clients conns
    run_load $((warmup + seconds + 60)) "$peers" etcd --endpoints "$etcd_endpoints" --json --op "$1" \
        --clients "$2" --conns "$3" --seconds "$seconds" --warmup "$warmup" --keys "$keys" --value-size "$value_size"
}

fill_etcd() {
    run_load "$fill_within" "$peers" etcd --endpoints "$etcd_endpoints" --op fill --keys "$keys" --value-size "$value_size"
}

start_redis() {
    take_ports 1
    redis_endpoint=127.0.0.1:${ports[0]}
    mkdir -p "$work/data"
    "$redis" --bind 127.0.0.1 --port "${ports[0]}" --dir "$work/data" --save '' \
        --appendonly yes --appendfsync always >"$work/redis.log" 2>&1 &
    servers=($!)
}

ready_redis() {
    # While it loads its data, it answers with an error.
    local socket=/dev/tcp/127.0.0.1/${ports[0]}
    until [[ $({ printf 'PING\r\n' >&3 && head -c 5 <&3; } 2>/dev/null 3<>"$socket") == +PONG ]]; do
        alive "${servers[0]}" || return 1
        sleep 0.02
    done
}

load_redis() { # op clients
    run_load $((warmup + seconds + 30)) "$peers" redis --endpoint "$redis_endpoint" --json --op "$1" \
        --clients "$2" --seconds "$seconds" --warmup "$warmup" --keys "$keys" --value-size "$value_size"
}

fill_redis() {
    run_load "$fill_within" "$peers" redis --endpoint "$redis_endpoint" --json --op fill --clients 512 --keys "$keys" \
        --value-size "$value_size"
}

pid_of() { # system id
    if [[ $1 == quorate* ]]; then
        pgrep --parent "${servers[0]}" --full -- " --id $2 "
    else
        echo "${servers[$2 - 1]}"
    fi
}

leader_of() { # system; prints the id
    if [[ $1 == *etcd ]]; then
        "$peers" leader --endpoints "$etcd_endpoints"
    else
        "$quorate" status --config "$work/quorate.toml" --json | grep -o '"leader": *[0-9]' | tail -n 1 | tr -dc 0-9
    fi
}

# --- Measurements -----------------------------------------------------------------------------------------------------

wants() { [[ " ${rows[*]} " == *" $1 "* ]]; }

record() { # format arguments...
    # shellcheck disable=SC2059
    printf "$1\n" "${@:2}" >>"$work/measurements"
    if [[ -n $raw ]]; then tail -n 1 "$work/measurements" >>"$raw"; fi
}

cases_for() { # system; prints each as OP:CLIENTS:CONNECTIONS
    local op n conns case all=$cases
    for op in "${ops[@]}"; do
        [[ -z $cases ]] || break
        for n in "${clients[@]}"; do
            for conns in $(conns_for "$1" "$n"); do all+=" $op:$n:$conns"; done
        done
    done
    for case in $all; do
        if [[ $case != txn:* || $1 == *etcd ]]; then echo "$case"; fi
    done
}

conns_for() { # system clients; prints the numbers of connections to measure
    local many=$(($2 < 64 ? $2 : 64))
    if [[ $1 == redis ]]; then
        echo "$2"
    elif ((few_conns < many)); then
        echo "$many $few_conns"
    else
        echo "$many"
    fi
}

measure_case() { # system round op clients conns
    local system=$1 round=$2 op=$3 status=0 result
    "load_${system#quorate-}" "$op" "$4" "$5" || status=$?
    # The exit code is also nonzero if some operations failed; the report shows their number.
    result=$(head -n 1 "$work/out")
    if [[ $result != *'"operations_per_s":'* ]]; then
        say "  $op, $4 clients, $5 connections: no result (exit code $status)"
        tail_of "$work/err" "$work/out"
        return 0
    fi
    if [[ -s $work/err ]]; then tail_of "$work/err"; fi
    record '{"system":"%s","round":%d,"op":"%s","warmup_s":%d,"generator_cpu_s":%s,"result":%s}' \
        "$label" "$round" "$op" "$warmup" "$cpu_s" "$result"
    local rate=${result#*'"operations_per_s":'}
    say "  $op, $4 clients, $5 connections: ${rate%%[.,\}]*} /s"
}

# The following functions see the variables `system`, `label` and `round` of measure_system.

figure() { # name value
    record '{"system":"%s","round":%d,"figure":"%s","value":%s}' "$label" "$round" "$1" "$2"
    say "  $1: $2"
}

figure_of() { # name arguments of `peers`...
    run_load $((seconds + 120)) "$peers" "${@:2}" --endpoints "$etcd_endpoints" ||
        { tail_of "$work/err"; die "$1: failed"; }
    figure "$1" "$(<"$work/out")"
}

start() {
    { "start_$system" && "ready_${system#quorate-}"; } || { tail_of "$work"/*.log; die "$system did not start"; }
}

measure_memory() {
    local id files=()
    for id in 1 2 3; do
        if [[ $system != redis || $id == 1 ]]; then files+=("/proc/$(pid_of "$system" "$id")/status"); fi
    done
    figure "memory of a process with $keys keys, MiB" \
        "$(awk '/^VmRSS/ { sum += $2; n++ } END { printf "%.1f", sum / n / 1024 }' "${files[@]}")"
}

measure_restart() {
    stop_servers
    local began=${EPOCHREALTIME/./}
    start
    figure "restart with $keys keys, ms" $(((${EPOCHREALTIME/./} - began) / 1000))
    # The first answer needs only a majority.
    sleep 1
}

measure_list() {
    local count=$((keys < 100000 ? keys : 100000))
    # A message of gRPC has at most 2 GiB in Go.
    [[ $system == *etcd ]] && ((count * value_size < 1 << 30)) || return 0
    figure_of "list of $count keys, ms" list --keys "$count"
}

measure_watch() {
    [[ $system == *etcd ]] || return 0
    # Two seconds are hundreds of puts, which is enough for a median.
    local options=(--seconds $((seconds < 2 ? seconds : 2)) --value-size "$value_size")
    figure_of "put to the event of 1 watcher, ms" watch --watchers 1 "${options[@]}"
    figure_of "put to the events of 1000 watchers, ms" watch --watchers 1000 "${options[@]}"
}

measure_rates() {
    local case op n conns
    for case in $(cases_for "$system"); do
        IFS=: read -r op n conns <<<"$case"
        measure_case "$system" "$round" "$op" "$n" "$conns"
    done
}

measure_failover() {
    [[ $system != redis ]] || return 0
    local kill leader pid killer writer=("$peers" etcd --endpoints "$etcd_endpoints" --op put --at-follower)
    if [[ $system == quorate ]]; then writer=("$quorate" bench put --config "$work/quorate.toml" --no-fill); fi
    # An election of etcd takes one or two seconds, and twice that after a split vote.
    local wait_s=5
    if [[ $system != etcd ]]; then wait_s=3; fi
    for ((kill = 0; kill < kills; kill++)); do
        leader=$(leader_of "$system")
        pid=$(pid_of "$system" "$leader")
        # The launcher must not restart the node during the measurement.
        if [[ $system == quorate* ]]; then kill -STOP "${servers[0]}"; else disown "$pid"; fi
        { sleep 1 && kill -KILL "$pid"; } &
        killer=$!
        run_load 60 "${writer[@]}" --json --clients 1 --seconds "$wait_s" --warmup 0 --keys "$keys" \
            --value-size "$value_size" || { tail_of "$work/err"; die "$system: the writer failed"; }
        wait "$killer"
        figure "pause after kill -9 of the leader, ms" \
            "$(grep -o '"longest_pause_us":[0-9]*' "$work/out" | awk -F : 'NR == 1 { print $2 / 1000 }')"
        if [[ $system == quorate* ]]; then kill -CONT "${servers[0]}"; else start_member "$leader"; fi
        wait_for_member "$leader"
    done
}

# Waits until a restarted member has caught up, so that the next kill leaves a working majority.
wait_for_member() { # id
    local tries=0 check=("$quorate" status --config "$work/quorate.toml")
    if [[ $system == etcd ]]; then check=("$peers" read "127.0.0.1:${ports[$1 - 1]}"); fi
    until "${check[@]}" >/dev/null 2>&1; do
        ((tries++ < 600)) || die "$system: member $1 has not returned"
        sleep 0.2
    done
    sleep 1
}

# Tells `peers kubernetes` the processes of the members.
write_pids() { # [id of a member that is about to be killed]
    local id
    for id in 1 2 3; do
        if [[ $id == "${1:-}" ]]; then echo 0; else pid_of "$system" "$id"; fi
    done >"$work/pids.new"
    mv -- "$work/pids.new" "$work/pids"
}

kubernetes_load=()
prepare_kubernetes() { # nodes; sets kubernetes_load
    start
    write_pids
    kubernetes_load=("$peers" kubernetes --endpoints "$etcd_endpoints" --pids "$work/pids" --nodes "$1"
        --period "$period" --seconds "$seconds")
}

named_figures() { # title
    local name value
    tail_of "$work/err"
    while IFS=$'\t' read -r name value; do figure "$1: $name" "$value"; done <"$work/out"
}

measure_kubernetes() {
    local n limit=$((warmup + seconds + 300))
    for n in "${nodes[@]}"; do
        prepare_kubernetes "$n"
        # A system that is too slow for the load may cancel watchers. Its figures are still of interest.
        run_load "$limit" "${kubernetes_load[@]}" --warmup "$warmup" || true
        named_figures "$n nodes"
        run_load "$limit" "${kubernetes_load[@]}" --warmup 1 --highest || true
        named_figures "$n nodes, highest rate"
        remove_cluster
    done
}

measure_light() {
    start
    write_pids
    run_load $((2 * seconds + 120)) "$peers" light --endpoints "$etcd_endpoints" --seconds "$seconds" \
        --pids "$(paste -sd , "$work/pids")" || { tail_of "$work/err"; die "light load: failed"; }
    named_figures "light load"
    figure "light load: disk of a member, MiB" "$(du -sk "$work/data" | awk '{ printf "%.1f", $1 / 3 / 1024 }')"
    remove_cluster
}

measure_start() {
    start
    figure_of "slowest second of a new cluster, % of the median" start --keys "$keys" --value-size "$value_size"
    tail_of "$work/err"
    remove_cluster
}

measure_endurance() {
    local kill leader pid began=$SECONDS status=0
    prepare_kubernetes "${nodes[-1]}"
    "${kubernetes_load[@]}" --warmup "$warmup" --steady >"$work/out" 2>"$work/err" &
    load=$!
    for ((kill = 0; kill < kills; kill++)); do
        while ((SECONDS - began < warmup + seconds * (2 * kill + 1) / (2 * kills))); do sleep 0.5; done
        leader=$(leader_of "$system")
        pid=$(pid_of "$system" "$leader")
        say "  after $((SECONDS - began)) s: killing member $leader"
        write_pids "$leader"
        if [[ $system == etcd ]]; then disown "$pid"; fi
        kill -KILL "$pid"
        sleep 1
        # The launcher of Quorate restarts its node by itself.
        if [[ $system == etcd ]]; then start_member "$leader"; fi
        wait_for_member "$leader"
        write_pids
    done
    wait "$load" || status=$?
    load=''
    named_figures "${nodes[-1]} nodes, $kills kills in $seconds s"
    ((status == 0)) || die "$label has not endured the load"
    remove_cluster
}

remove_cluster() {
    stop_servers
    rm -rf -- "$work/data" "$work"/*.log
}

measure_with_keys() {
    local row wanted=()
    for row in $rows_with_keys; do
        if wants "$row"; then wanted+=("$row"); fi
    done
    ((${#wanted[@]})) || return 0
    start
    "fill_${system#quorate-}" || { tail_of "$work/err" "$work"/*.log; die "$system: cannot write the keys"; }
    for row in "${wanted[@]}"; do "measure_$row"; done
    remove_cluster
}

measure_system() { # system round
    local system=${1/before/quorate} label=$1 round=$2 quorate=$quorate ports=() etcd_endpoints=''
    if [[ $label == before* ]]; then quorate=$before; fi
    say "round $round of $rounds: $label"
    measure_with_keys
    local row
    for row in kubernetes light start endurance; do
        if [[ $system == *etcd ]] && wants "$row"; then "measure_$row"; fi
    done
}

# --- Environment ------------------------------------------------------------------------------------------------------

check_dir() { # sets file_system
    [[ -d $dir && -w $dir ]] || die "--dir $dir: not a writable directory"
    file_system=$(stat -f -c %T -- "$dir")
    case $file_system in
        tmpfs | ramfs) die "$dir is in memory ($file_system), where syncs cost nothing; use --dir" ;;
    esac
}

choose_systems() { # sets systems
    local system
    systems=()
    for system in ${only//,/ }; do
        case $system in
            quorate | quorate-etcd)
                systems+=("$system")
                if [[ -n $before && $only != *before* ]]; then systems+=("${system/quorate/before}"); fi
                ;;
            before | before-etcd)
                [[ -n $before ]] || wrong "the system '$system' requires --before"
                systems+=("$system")
                ;;
            etcd) if command -v etcd >/dev/null; then systems+=(etcd); else say "etcd is not installed: skipped"; fi ;;
            redis)
                if redis=$(command -v valkey-server || command -v redis-server); then
                    systems+=(redis)
                else
                    say "redis-server is not installed: skipped"
                fi
                ;;
            *) wrong "unknown system '$system' in --only; use quorate, quorate-etcd, etcd or redis" ;;
        esac
    done
    ((${#systems[@]})) || die "no system to measure"
}

build() { # sets quorate, built_from and peers
    local built=("${CARGO:-cargo}" build --release --locked --quiet)
    "${built[@]}" --manifest-path benches/peers/Cargo.toml --target-dir benches/peers/target
    peers=$PWD/benches/peers/target/release/peers
    [[ " ${systems[*]} " == *quorate* ]] || return 0
    built_from="prebuilt binary"
    if [[ -z $quorate ]]; then
        built_from="built from $(git describe --always --dirty 2>/dev/null || echo "an unknown commit")"
        "${built[@]}" --bin quorate --target-dir "${CARGO_TARGET_DIR:-target}"
        quorate=$(realpath -- "${CARGO_TARGET_DIR:-target}/release/quorate")
    fi
    [[ -x $quorate ]] || die "--quorate $quorate: not an executable"
    [[ -z $before || -x $before ]] || die "--before $before: not an executable"
}

facts() {
    local system
    echo "date: $(date -u +%Y-%m-%dT%H:%MZ)"
    echo "processor: $(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | head -n 1), $(nproc) logical"
    echo "memory: $(awk '/^MemTotal/ { printf "%.0f GiB", $2 / 1048576 }' /proc/meminfo)"
    echo "kernel: $(uname -sr)"
    echo "file system: $file_system, $(df --output=source -- "$work" | tail -n 1)"
    echo "synced writes of 4 KiB: $(synced_writes)"
    echo "load average before: $(cut -d ' ' -f 1-3 /proc/loadavg)"
    for system in "${systems[@]}"; do
        case $system in
            quorate*) echo "$system: $("$quorate" --version | cut -d ' ' -f 2), $built_from" ;;
            etcd) echo "etcd: $(etcd --version | head -n 1)" ;;
            redis) echo "redis: $("$redis" --version | cut -d ' ' -f 1-3)" ;;
        esac
    done
    echo "measured: $rounds rounds of $seconds s after $warmup s of warm-up; $keys keys, values of $value_size bytes"
}

synced_writes() {
    local n=500
    dd if=/dev/zero of="$work/probe" bs=4096 count="$n" oflag=dsync 2>&1 |
        awk -v n="$n" '/copied/ { for (i = 1; i < NF; i++) if ($(i + 1) ~ /^s,?$/) printf "%.0f /s", n / $i }'
    rm -f -- "$work/probe"
}

# The minimum duration of all measurements, in seconds.
expected() {
    local system count=0
    for system in "${systems[@]}"; do
        if wants rates; then count=$((count + $(cases_for "$system" | wc -w))); fi
    done
    echo $((count * rounds * (seconds + warmup)))
}

choose_systems
check_dir
build
work=$(mktemp -d -- "${dir%/}/quorate-compare.XXXXXX")
: >"$work/measurements"
facts >"$work/facts"
cat "$work/facts" >&2
say "the rates take $(($(expected) / 60)) min $(($(expected) % 60)) s; the other rows and the filling take more"

for ((round = 1; round <= rounds; round++)); do
    for system in "${systems[@]}"; do measure_system "$system" "$round"; done
    mapfile -t systems < <(printf '%s\n' "${systems[@]}" | tac)
done
say
"$peers" report --facts "$work/facts" --format "$format" "$work/measurements"
