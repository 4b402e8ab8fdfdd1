#!/usr/bin/env bash
# Measures watches, as ratios within one run. The loads take turns, in rounds. Takes about five
# minutes. Leaves no process and no file.
#
#   cargo build --release --workspace --bins --examples
#   benches/run watch [FIGURE...] [--rounds 5] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   delay    from a write to its event, watched at the leader and at a follower, beside etcd
#   fanout   events per second for 1,000 watchers of one prefix, beside etcd. None may be missing
#   idle     sets per second while 10,000 watchers wait for quiet prefixes, and without them
#   history  sets per second with the default history, and with `history-size` 0
#   expiry   from the deadline of a key to its event
#
# Without a FIGURE, it measures all. `delay` and `fanout` need etcd. These set the sizes:
#
#   WRITES=3000    writes of `fanout` by 50 writers. A single writer makes a tenth, `delay` a third
#   WATCHERS=1000  watchers of `fanout`
#   IDLE=10000     watchers of `idle`
#   DURATION=4s    the time of one measurement of sets
#   --items 300000 sets before such a measurement, which fill the history
set -euo pipefail

items=300000 rounds=5 dir='' cport=5002 sport=5001 figures=()
writes=${WRITES:-3000} watchers=${WATCHERS:-1000} idle=${IDLE:-10000}
# shellcheck source=benches/scenarios/systems.sh
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"
watch_load=${WATCH_LOAD:-$target/examples/watch_load}

read_options "delay fanout idle history expiry" "$@"
for size in "$items" "$rounds" "$writes" "$watchers" "$idle"; do
    [[ $size =~ ^[1-9][0-9]*$ ]] || fail "'$size' is not a positive number; see --help"
done
((writes >= 50)) || fail "WRITES must be at least 50"
((idle <= 16000 && watchers <= 16000)) || fail "the servers take at most 16000 watchers"
build="build it with: cargo build --release --workspace --bins --examples"
need "$store" "$build"
need "$watch_load" "$build"
if [[ ${figures[*]} =~ delay|fanout ]]; then
    need etcd "install it with: apt-get install etcd-server"
    need "$etcd_load" "$build"
fi
files=$((watchers + 1000))
[[ ${figures[*]} != *idle* ]] || files=$((files + idle))
(($(ulimit -n) >= files)) || ulimit -Sn $files ||
    fail "the watchers need $files open files: raise the limit (ulimit -Hn)"
begin "$dir"
bench=("$client" bench --lb "127.0.0.1:$cport" --op set -c 50 --no-prefill --keep --json)

# start [etcd]: starts the store, and perhaps etcd. It sets `at_store` and `at_etcd` to `watch_load`
# with the addresses of the servers.
start() {
    local address
    start_store figure
    at_store=("$watch_load")
    for address in $("$store" status --dir "$store_runs" --json | sed 's/.*"servers":{//' |
        grep -o '"client":"[^"]*' | cut -d'"' -f4); do
        at_store+=(--endpoint "$address")
    done
    if [[ ${1:-} == etcd ]]; then
        start_etcd figure
        at_etcd=("$watch_load" --etcd "${etcd_at[@]:0:6}")
    fi
}

# in_rounds COMMAND: then stops the systems.
in_rounds() {
    : >"$work/results"
    for ((round = 1; round <= rounds; round++)); do
        printf 'round %s of %s\n' "$round" "$rounds" >&2
        "$1"
    done
    stop_processes
    rm -rf "$work"/*-figure
}

# measure LOAD COMMAND...: notes all figures of the command's reports, each as `LOAD: NAME`.
measure() {
    "${@:2}" >"$work/load.json" || fail "the load '$1' failed: $(<"$work/load.json")"
    ! grep -q '"errors": {$' "$work/load.json" ||
        fail "the load '$1' had errors: $(<"$work/load.json")"
    sed -n "s/^  \"\([a-z0-9_]*\)\": \([0-9.e+-]*\),\{0,1\}$/$1: \1\t$round\t\2/p" \
        "$work/load.json" >>"$work/results"
}

# of_rounds FIGURE [OTHER]: the figure in each round, in order. With OTHER, its ratio to that one.
of_rounds() {
    awk -F'\t' -v one="$1" -v other="${2:-}" '{ sum[$1, $2] += $3; count[$1, $2]++; seen[$2] }
        END { for (r in seen) {
            base = other ? sum[other, r] / count[other, r] : 1
            if (base) printf "%f\n", sum[one, r] / count[one, r] / base
        } }' "$work/results" | sort -g
}

median() { of_rounds "$1" | awk '{ all[NR] = $1 } END { printf "%.0f", all[int((NR + 1) / 2)] }'; }

# ratio FIGURE OTHER: the median of the ratios within each round, then the lowest and the highest.
ratio() {
    of_rounds "$@" | awk '{ all[NR] = $1 }
        END { printf NR ? "%.2f (%.2f to %.2f)" : "none", all[int((NR + 1) / 2)], all[1], all[NR] }'
}

row() { printf '| %s ' "$@" && printf '|\n'; }

# heading COLUMN...
heading() { row "$@" && printf '| ---' && printf ' | ---:%.0s' "${@:2}" && printf ' |\n'; }

# compare NAME ONE OTHER AIM: a row with two figures and their ratio.
compare() { row "$1" "$(median "$2")" "$(median "$3")" "$(ratio "$2" "$3")" "$4"; }

delay_round() {
    local load=(delay --writes $((writes / 3)))
    measure "store, leader" "${at_store[@]}" "${load[@]}"
    measure "etcd, leader" "${at_etcd[@]}" "${load[@]}"
    measure "store, follower" "${at_store[@]}" --follower "${load[@]}"
    measure "etcd, follower" "${at_etcd[@]}" --follower "${load[@]}"
}

measure_delay() {
    local since at p aim figure
    start etcd
    in_rounds delay_round
    heading "us until the event" store etcd ratio "aim, at most"
    for since in ack:acknowledged send:sent; do
        for at in leader follower; do
            for p in p50 p99; do
                aim='' figure="$at: after_${since%:*}_${p}_us"
                [[ $since != ack:* || $p != p99 ]] || aim=0.5
                compare "write ${since#*:}, at the $at, $p" "store, $figure" "etcd, $figure" "$aim"
            done
        done
    done
}

fanout_round() {
    local load=(fanout --watchers "$watchers")
    measure "store, 50" "${at_store[@]}" "${load[@]}" --writers 50 --writes $((writes / 50))
    measure "etcd, 50" "${at_etcd[@]}" "${load[@]}" --writers 50 --writes $((writes / 50))
    measure "store, 1" "${at_store[@]}" "${load[@]}" --writers 1 --writes $((writes / 10))
    measure "etcd, 1" "${at_etcd[@]}" "${load[@]}" --writers 1 --writes $((writes / 10))
}

measure_fanout() {
    local n
    start etcd
    in_rounds fanout_round
    heading "$watchers watchers" store etcd ratio "aim, at least"
    for n in "50:50 writers" "1:one writer"; do
        compare "events/s, ${n#*:}" "store, ${n%:*}: events_per_s" "etcd, ${n%:*}: events_per_s" 3
        row "CPU of the load generator, %" "$(median "store, ${n%:*}: client_cpu_percent")" \
            "$(median "etcd, ${n%:*}: client_cpu_percent")" '' ''
    done
}

# sets LOAD [COMMAND...]: measures sets, perhaps below a command.
sets() { measure "$@" "${bench[@]}" --warmup 300ms --duration "${DURATION:-4s}"; }

# Only a full history sends bookmarks, and takes no fresh memory.
fill() {
    "${bench[@]}" --requests "$items" -p 16 >"$work/fill.json" || fail "cannot fill the history"
}

# The usual load comes before and after the other one, as a machine's speed may drift.
idle_round() {
    sets none
    sets idle "${at_store[@]}" idle --watchers "$idle" --
    sets none
}

measure_idle() {
    start
    fill
    in_rounds idle_round
    heading '' "$idle idle watchers" none ratio "aim, at least"
    compare sets/s "idle: ops_per_s" "none: ops_per_s" 0.95
    row "bookmarks in a measurement" "$(median "idle: bookmarks")" '' '' ''
}

configure() {
    "$store" config "$@" --dir "$store_runs" >"$work/config.log" 2>&1 ||
        fail "\`store config $*\` failed: $(<"$work/config.log")"
}

history_round() {
    sets default
    configure set history-size 0
    sets none
    configure unset history-size
    fill
    sets default
}

measure_history() {
    start
    fill
    in_rounds history_round
    heading '' "default history" none ratio "aim, at least"
    compare sets/s "default: ops_per_s" "none: ops_per_s" 0.97
}

expiry_round() {
    measure leader "${at_store[@]}" expiry --keys 50
    measure follower "${at_store[@]}" --follower expiry --keys 50
}

measure_expiry() {
    local at
    start
    in_rounds expiry_round
    heading "us from the deadline to the event" p50 "longest of all rounds" "aim, at most"
    for at in leader follower; do
        row "at the $at" "$(median "$at: after_deadline_p50_us")" \
            "$(of_rounds "$at: after_deadline_max_us" | awk 'END { printf "%.0f", $1 }')" 100000
    done
}

printf '%s cores, load %s\n' "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
[[ ! ${figures[*]} =~ delay|fanout ]] || etcd --version | sed -n 1p
for figure in "${figures[@]}"; do
    printf '\n%s\n\n' "$figure"
    "measure_$figure"
done
