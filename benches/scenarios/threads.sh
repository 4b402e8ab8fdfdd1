#!/usr/bin/env bash
# Measures how much of a node's work leaves its loop with `--threads`. Only the loop cannot be spread
# over cores, so its time per request gives the ceiling on a large machine. Takes two minutes. Leaves
# no process and no file.
#
#   cargo build --release
#   benches/run threads [FIGURE...] [--rounds 5] [--items 100000] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   get, set   at the leader, from 200 connections
#   pipeline   gets at the leader, 16 at a time on each connection
#   lb         gets through the load balancer, whose loop is measured
#
# Without a FIGURE, it measures all. THREADS=2 is the number of threads that it compares with one.
set -euo pipefail

items=100000 rounds=5 dir='' cport=5002 sport=5001 figures=() threads=${THREADS:-2}
# shellcheck source=benches/scenarios/systems.sh
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"

read_options "get set pipeline lb" "$@"
for size in "$items" "$rounds" "$threads"; do
    [[ $size =~ ^[1-9][0-9]*$ ]] || fail "'$size' is not a positive number; see --help"
done
((threads > 1)) || fail "THREADS must be at least 2"
need "$store" "build it with: cargo build --release"
need python3 "install it with: apt-get install python3"
begin "$dir"

# pid_of FIGURE: the process of the node that serves the clients.
pid_of() {
    "$store" status --dir "$store_runs" --json | python3 -c '
import json, sys
status = json.load(sys.stdin)
leader = next(it for it in status["servers"].values() if it["role"] == "leader")
print((status["lb"] if sys.argv[1] == "lb" else leader)["pid"])' "$1"
}

# The processor time of a process's first thread, which runs the loop, in ns.
loop_ns() { cut -d' ' -f1 "/proc/$1/task/$1/schedstat"; }

# measure FIGURE THREADS: notes the requests per second, and the loop's time for each in us.
measure() {
    local pid before load=(--lb "127.0.0.1:$cport" --op get)
    case $1 in
        set) load[3]='set' ;;
        pipeline) load+=(-p 16) ;;
        lb) load[0]=--server ;;
    esac
    pid=$(pid_of "$1")
    before=$(loop_ns "$pid")
    "$client" bench "${load[@]}" -c 200 --keys "$items" --no-prefill --keep --json --warmup 1ms \
        --duration 2s >"$work/load.json" || fail "the load '$1' failed: $(<"$work/load.json")"
    echo "$(field "$work/load.json" ops_per_s) $(field "$work/load.json" ops) $(($(loop_ns "$pid") - before))" |
        awk '{ print $1, $3 / $2 / 1000 }' >>"$work/$1-$2"
}

# median FILE COLUMN
median() { cut -d' ' -f"$2" "$work/$1" | sort -g | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; }

for ((round = 1; round <= rounds; round++)); do
    printf 'round %s of %s\n' "$round" "$rounds" >&2
    for each in 1 "$threads"; do
        start_store round --threads "$each"
        "$client" bench --lb "127.0.0.1:$cport" --prefill --keys "$items" -n 1 --keep >"$work/fill.log" ||
            fail "the keys cannot be stored"
        for figure in "${figures[@]}"; do measure "$figure" "$each"; done
        stop_processes
        rm -rf "$work/store-round"
    done
done

printf '%s cores, medians of %s rounds\n\n' "$(nproc)" "$rounds"
echo "| load | per s, 1 thread | with $threads | loop's us per request, 1 thread | with $threads | left the loop | ceiling per s |"
echo "| --- | ---: | ---: | ---: | ---: | ---: | ---: |"
for figure in "${figures[@]}"; do
    echo "$figure $(median "$figure-1" 1) $(median "$figure-$threads" 1) $(median "$figure-1" 2) $(median "$figure-$threads" 2)" |
        awk '{ printf "| %s | %.0f | %.0f | %.2f | %.2f | %.0f%% | %.0f |\n", $1, $2, $3, $4, $5, 100 * (1 - $5 / $4), 1e6 / $5 }'
done
