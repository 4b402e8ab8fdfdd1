#!/usr/bin/env bash
# Measures Redis's protocol, transactions and scripts, as ratios within one run. The loads take turns,
# in rounds, with 50 connections. Takes about five minutes. Leaves no process and no file.
#
#   cargo build --release --workspace --bins --examples
#   benches/run redis [FIGURE...] [--items 500000] [--rounds 5] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   speed   SET and GET beside memcached's text; SET beside three Redis nodes that sync each write;
#           MULTI beside SET and etcd's transactions; a script beside INCR, on one key
#   memory  resident bytes per item of 16 + 100 bytes, stored by either protocol
#
# Without a FIGURE, it measures both. `speed` needs etcd, and Valkey, or Redis from 7.2 on:
#
#   micromamba create -p target/valkey -c conda-forge valkey-server
#   REDIS_SERVER=target/valkey/bin/valkey-server benches/run redis
#
# If BEFORE is the program `store` of another release, memcached's text is also compared with that.
# DURATION is the time of one measurement, 2s by default.
set -euo pipefail

items=500000 rounds=5 dir='' cport=5002 sport=5001 figures=()
valkey_server=${REDIS_SERVER:-redis-server} before=${BEFORE:-}
# shellcheck source=benches/scenarios/systems.sh
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"

read_options "speed memory" "$@"
need "$store" "build it with: cargo build --release"
[[ ! $before ]] || need "$before" "BEFORE must name a program"
if [[ ${figures[*]} == *speed* ]]; then
    need etcd "install it with: apt-get install etcd-server"
    need "$etcd_load" "build it with: cargo build --release -p store-client --example etcd_load"
    need_valkey "$valkey_server" "set REDIS_SERVER, see --help"
fi
begin "$dir"
bench=("$client" bench --lb "127.0.0.1:$cport")

# measure LOAD GENERATOR...: notes the operations per second in this round.
measure() {
    "${@:2}" -c 50 --no-prefill --keep --warmup 300ms --duration "${DURATION:-2s}" --json \
        >"$work/load.json" || fail "the load '$1' failed: $(<"$work/load.json")"
    grep -q '"errors": {}' "$work/load.json" || fail "the load '$1' had errors: $(<"$work/load.json")"
    printf '%s\t%s\t%s\n' "$1" "$round" "$(field "$work/load.json" ops_per_s)" >>"$work/results"
}

# fill GENERATOR...: sets every key once.
fill() { "$@" --prefill --requests 1 --keep --json >"$work/fill.json" || fail "cannot fill: $*"; }

stop_round() {
    stop_processes
    rm -rf "$work"/*-round
}

measure_store() {
    local op
    start_store round
    fill "${bench[@]}"
    # Twice, in both orders: these two differ by less than a machine's speed may drift.
    for op in set get; do
        measure "$op, text" "${bench[@]}" --op "$op"
        measure "${op^^}" "${bench[@]}" --op "$op" --redis
        measure "${op^^}" "${bench[@]}" --op "$op" --redis
        measure "$op, text" "${bench[@]}" --op "$op"
    done
    measure MULTI "${bench[@]}" --redis --workload multi
    measure INCR "${bench[@]}" --redis --workload incr --keys 1 --seed 2
    measure script "${bench[@]}" --redis --workload script --keys 1 --seed 3
    stop_round
}

measure_before() {
    local op store=$before
    start_store round
    fill "${bench[@]}"
    for op in set set get get; do measure "$op, text, before" "${bench[@]}" --op "$op"; done
    stop_round
}

# row FORMAT LOAD [OTHER]: a row with the median, lowest and highest of the rounds. With OTHER, those
# of the ratios within each round.
row() {
    awk -F'\t' -v one="$2" -v other="${3:-}" '{ sum[$1, $2] += $3; count[$1, $2]++; seen[$2] }
        END { for (r in seen) print sum[one, r] / count[one, r] / (other ? sum[other, r] / count[other, r] : 1) }' \
        "$work/results" | sort -g | awk -v name="$2${3:+ / $3}" -v f="$1" '{ all[NR] = $1 }
        END { printf "| %s | " f " | " f " | " f " |", name, all[int((NR + 1) / 2)], all[1], all[NR] }'
}

# ratio LOAD OTHER AIM
ratio() { printf '%s %s |\n' "$(row %.2f "$1" "$2")" "$3"; }

measure_speed() {
    local round load op at_redis=("$client" bench --server "127.0.0.1:$valkey_port" --redis)
    for ((round = 1; round <= rounds; round++)); do
        printf 'round %s of %s\n' "$round" "$rounds" >&2
        [[ ! $before ]] || measure_before
        measure_store
        start_valkey round
        fill "${at_redis[@]}"
        wait_for_replicas
        measure "SET, Redis" "${at_redis[@]}" --waitaof
        stop_round
        start_etcd round
        measure "transaction, etcd" "$etcd_load" "${etcd_at[@]}" --txn
        stop_round
    done
    printf '%s; %s\n\n' "$("$valkey_server" --version | cut -d' ' -f1-3)" "$(etcd --version | sed -n 1p)"
    printf '| per second | median | lowest | highest |\n| --- | ---: | ---: | ---: |\n'
    cut -f1 "$work/results" | awk '!seen[$0]++' | while read -r load; do row %.0f "$load" && echo; done
    printf '\n| ratio | median | lowest | highest | aim, at least |\n| --- | ---: | ---: | ---: | ---: |\n'
    for op in set get; do
        ratio "${op^^}" "$op, text" 0.95
        [[ ! $before ]] || ratio "$op, text" "$op, text, before" 1
    done
    ratio SET "SET, Redis" 1.5
    ratio MULTI SET 0.6
    ratio MULTI "transaction, etcd" 5
    ratio script INCR 0.5
}

# The resident bytes of the server that has fewest: the others may be writing a checkpoint.
resident() {
    local lock
    for lock in "$store_runs"/srv-*/lock; do
        awk '/^VmRSS/ { printf "%.0f\n", $2 * 1024 }' "/proc/$(tr -d ' \n' <"$lock")/status"
    done | sort -g | sed -n 1p
}

# bytes_per_item NAME OPTION...: a process has memory that does not grow with its items. So this
# measures what three times as many items add to the first ones.
bytes_per_item() {
    local first
    start_store round
    fill "${bench[@]}" --keys "$items" "${@:2}"
    first=$(resident)
    fill "${bench[@]}" --keys $((3 * items)) --seed 2 "${@:2}"
    printf '| %s | %s |\n' "$1" $((($(resident) - first) / (3 * items)))
    stop_round
}

measure_memory() {
    printf '| stored by | bytes per item |\n| --- | ---: |\n'
    [[ ! $before ]] || store=$before bytes_per_item "set, text, before"
    bytes_per_item "set, text"
    bytes_per_item SET --redis
}

printf '%s cores, load %s\n' "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
for figure in "${figures[@]}"; do
    printf '\n%s\n\n' "$figure"
    "measure_$figure"
done
