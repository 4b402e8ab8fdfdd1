#!/usr/bin/env bash
# Measures what clients notice of a cluster's own work. Three servers hold many items, and 50
# connections send sets at full speed, in runs of half a second. It prints the medians of the runs
# beside that work, and of the others. Leaves no process and no file.
#
#   cargo build --release
#   benches/run steady [FIGURE...] [--items 1000000] [--rounds 3] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   checkpoint  servers write checkpoints, and then remove their old logs
#   rejoin      a follower has lost its disk, and fetches everything from the leader
#
# Without a FIGURE, it measures them all.
set -euo pipefail

items=1000000 rounds=3 dir='' cport=5002 sport=5001 figures=()
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"

read_options "checkpoint rejoin" "$@"
need "$store" "build it with: cargo build --release"
begin "$dir"

bench() { "$client" bench --lb "127.0.0.1:$cport" --keys "$items" --keep --json "$@" >"$work/run.json"; }

# The files of checkpoints that are complete, or being written.
checkpoints() { stat -c '%n %i' "$store_runs"/srv-*/keystore-file* 2>/dev/null || true; }

# run [WORK]: one run. Without WORK, it counts as calm unless a server worked on a checkpoint.
run() {
    local before beside=${1:-nothing}
    before=$(checkpoints)
    bench --warmup 1ms --duration 500ms
    grep -q '"errors": {}' "$work/run.json" || fail "requests have failed: $(cat "$work/run.json")"
    if [[ $beside == nothing && ($before == *.tmp* || $before != "$(checkpoints)") ]]; then
        beside=checkpoint
    fi
    for name in ops_per_s p99 p999; do field "$work/run.json" $name >>"$work/$beside.$name"; done
}

median() { sort -g "$work/$1" | awk '{ all[NR] = $1 } END { printf "%.0f", all[int((NR + 1) / 2)] }'; }

# table WORK: the figures beside it, and without it.
table() {
    printf '| beside | runs | sets per s | p99 us | p99.9 us |\n| --- | ---: | ---: | ---: | ---: |\n'
    for beside in nothing "$1"; do
        printf '| %s | %s | %s | %s | %s |\n' "$beside" "$(wc -l <"$work/$beside.p99")" \
            "$(median "$beside.ops_per_s")" "$(median "$beside.p99")" "$(median "$beside.p999")"
    done
    rm -f "$work"/*.{ops_per_s,p99,p999}
}

measure_checkpoint() {
    start_store checkpoint
    bench --prefill -n 1
    written() { cat "$store_runs"/srv-*/server.log | grep -c 'checkpoint written' || true; }
    local enough=$(($(written) + 3 * rounds))
    while (($(written) < enough)); do run; done
    table checkpoint
}

measure_rejoin() {
    local round victim begun took=()
    start_store rejoin
    bench --prefill -n 1
    for ((round = 1; round <= rounds; round++)); do
        for _ in {1..10}; do run; done
        victim=$("$store" status --dir "$store_runs" | awk '$1 ~ /^srv-[0-9]$/ && / follower / { print $1; exit }')
        kill -9 "$(tr -d ' \n' <"$store_runs/$victim/lock")"
        rm -rf "${store_runs:?}/$victim"
        begun=$(date +%s%3N)
        # It returns once the server votes.
        "$store" addsrv --name "$victim" --dir "$store_runs" >"$work/addsrv.log" 2>&1 &
        while kill -0 $! 2>/dev/null; do run rejoin; done
        wait $! || fail "\`store addsrv\` failed: $(tail -3 "$work/addsrv.log")"
        took+=($(($(date +%s%3N) - begun)))
    done
    table rejoin
    printf '\nIt voted again after %s ms.\n' "${took[*]}"
}

printf '%s items, %s cores, load %s\n' "$items" "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
for figure in "${figures[@]}"; do
    printf '\n%s\n\n' "$figure"
    "measure_$figure"
    stop_processes
done
