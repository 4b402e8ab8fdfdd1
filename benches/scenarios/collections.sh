#!/usr/bin/env bash
# Measures collections through the load balancer, as ratios within one run. Takes about five minutes.
# Leaves no process and no file.
#
#   cargo build --release
#   benches/run collections [FIGURE...] [--items 1000000] [--rounds 3] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   speed   writes by redis-benchmark with 50 connections: beside SET, and on --items elements beside 100
#   memory  resident bytes per element of 16 bytes, beside Valkey: in one collection, and ten in each
#
# Without a FIGURE, it measures both. `memory` needs Valkey:
#
#   micromamba create -p target/valkey -c conda-forge valkey-server
#   REDIS_SERVER=target/valkey/bin/valkey-server benches/run collections
#
# REQUESTS is the number of requests in one measurement, 60000 by default.
set -euo pipefail

items=1000000 rounds=3 dir='' cport=5002 sport=5001 figures=()
valkey_server=${REDIS_SERVER:-redis-server} requests=${REQUESTS:-60000}
# shellcheck source=benches/scenarios/systems.sh
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"

read_options "speed memory" "$@"
need "$store" "build it with: cargo build --release"
need redis-benchmark "install it with: apt-get install redis-tools"
[[ ${figures[*]} != *memory* ]] || need_valkey "$valkey_server" "set REDIS_SERVER, see --help"
begin "$dir"

# What adds the element with the number `i` and the name `e` to the key `k`, in Lua.
declare -A adds=(
    [list]="'RPUSH', k, e" [set]="'SADD', k, e" [hash]="'HSET', k, e, 'value'"
    [zset]="'ZADD', k, i, e" [stream]="'XADD', k, '*', 'field', e"
)
types=(list set hash zset stream)

# fill PORT TYPE KEY FIRST COUNT PER_KEY: the keys are KEY0, KEY1 and so on. Elements have the names that
# redis-benchmark makes of `ele:__rand_int__`.
fill() {
    local first reply end=$(($4 + $5))
    local lua="for i = tonumber(ARGV[1]), ARGV[2] - 1 do
        local k, e = '$3' .. math.floor(i / $6), string.format('ele:%012d', i) redis.call(${adds[$2]})
    end return 'done'"
    for ((first = $4; first < end; first += 20000)); do
        reply=$(redis-cli -p "$1" eval "$lua" 0 "$first" $((first + 20000 < end ? first + 20000 : end)))
        [[ $reply == "done" ]] || fail "cannot fill a $2: $reply"
    done
}

# measure LOAD ELEMENTS COMMAND...: notes the requests per second in this round.
measure() {
    local row
    row=$(redis-benchmark -p "$cport" -c 50 -n "$requests" -r "$2" --csv "${@:3}" 2>"$work/load.log" | tail -1) ||
        fail "the load '$1' failed: $(<"$work/load.log")"
    printf '%s\t%s\t%s\n' "$1" "$round" "$(cut -d'"' -f4 <<<"$row")" >>"$work/results"
}

# median FORMAT LOAD [OTHER]: that of the rounds. With OTHER, that of the ratios within each round.
median() {
    awk -F'\t' -v one="$2" -v other="${3:-}" '{ sum[$1, $2] += $3; count[$1, $2]++; seen[$2] }
        END { for (r in seen) print sum[one, r] / count[one, r] / (other ? sum[other, r] / count[other, r] : 1) }' \
        "$work/results" | sort -g | awk -v f="$1" '{ all[NR] = $1 } END { printf f, all[int((NR + 1) / 2)] }'
}

measure_speed() {
    local round size type load element=ele:__rand_int__
    start_store speed
    for size in 100 "$items"; do
        for type in "${types[@]}"; do fill "$cport" "$type" "$type-$size-" 0 "$size" "$size"; done
    done
    for ((round = 1; round <= rounds; round++)); do
        for size in 100 "$items"; do
            measure SET 100000 set key:__rand_int__ $element
            # The list grows by the pushes, and the pops take as many away.
            measure "LPUSH $size" "$size" lpush "list-$size-0" $element
            measure "LPOP $size" "$size" lpop "list-$size-0"
            # Half of the members are new at first.
            measure "SADD $size" $((2 * size)) sadd "set-$size-0" $element
            measure "HSET $size" "$size" hset "hash-$size-0" $element value
            measure "ZADD $size" "$size" zadd "zset-$size-0" __rand_int__ $element
            measure "XADD $size" "$size" xadd "stream-$size-0" maxlen "$size" '*' field $element
        done
    done
    printf 'SET: %s per second\n\n' "$(median %.0f SET)"
    printf '| command | on 100, of SET | on %s, of SET | on %s, of that on 100 |\n' "$items" "$items"
    printf '| --- | ---: | ---: | ---: |\n'
    for load in LPUSH LPOP SADD HSET ZADD XADD; do
        printf '| %s | %s | %s | %s |\n' $load "$(median %.2f "$load 100" SET)" \
            "$(median %.2f "$load $items" SET)" "$(median %.2f "$load $items" "$load 100")"
    done
    stop_processes
}

# bytes_per_element PORT TYPE PER_KEY PID...: a process has memory that does not grow with its data. So
# this measures what further elements add to the first ones, in the process that has least.
bytes_per_element() {
    local pid sizes=() step
    for step in 0 1; do
        fill "$1" "$2" key $((step * items / 2)) $(((1 + step) * items / 2)) "$3"
        sizes+=("$(for pid in "${@:4}"; do awk '/^VmRSS/ { print $2 }' "/proc/$pid/status"; done | sort -g | sed -n 1p)")
    done
    awk -v kib=$((sizes[1] - sizes[0])) -v items="$items" 'BEGIN { printf "%.1f", kib * 1024 / items }'
}

measure_memory() {
    local type per_key ours theirs
    printf '%s\n\n' "$("$valkey_server" --version | cut -d' ' -f1-3)"
    printf '| type | elements per key | bytes per element | Valkey | ratio |\n| --- | ---: | ---: | ---: | ---: |\n'
    for per_key in $((2 * items)) 10; do
        for type in "${types[@]}"; do
            start_store memory
            "$store" config set history-size 0 --dir "$store_runs" >/dev/null
            # shellcheck disable=SC2046 # A word for each server.
            ours=$(bytes_per_element "$cport" "$type" "$per_key" $(awk '{ print $1 }' "$store_runs"/srv-*/lock))
            stop_processes
            rm -rf "$work/store-memory"
            "$valkey_server" --bind 127.0.0.1 --port $valkey_port --dir "$work" --save '' >"$work/valkey.log" 2>&1 &
            pids+=($!)
            wait_for "$work/valkey.log" redis-cli -p $valkey_port ping
            theirs=$(bytes_per_element $valkey_port "$type" "$per_key" $!)
            stop_processes
            awk "BEGIN { printf \"| $type | %s | $ours | $theirs | %.2f |\\n\", $per_key == 10 ? 10 : \"all\", $ours / $theirs }"
        done
    done
}

printf '%s cores, load %s\n' "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
for figure in "${figures[@]}"; do
    printf '\n%s\n\n' "$figure"
    "measure_$figure"
done
