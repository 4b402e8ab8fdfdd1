#!/usr/bin/env bash
# Compares the store with memcached, Redis, Valkey and etcd in one run, under the same loads. The
# systems run one after another, never side by side, and in rounds, so that a slow spell of the machine
# meets all of them. Prints medians, and ratios with their spread. Leaves no process.
#
#   cargo build --release --workspace --bins --examples
#   benches/run compare [--rounds 3] [--seconds 10] [--loads 50] [--only memcached,redis,etcd,store]
#                      [--ops set,get] [--json FILE] [--dir DIR] [--cport 5002] [--sport 5001]
#   benches/run compare --docs        the run of docs/reference/performance.md; takes 2 minutes
#   benches/run compare --targets     all systems, and the loads of most aims; takes half an hour
#
# Options after --docs or --targets change their choice.
#
# A load is a number of connections, with one request in flight each, 100,000 keys and values of 100
# bytes. Letters change that: 50x16k1000000d500 sends 16 requests at a time, for a million keys with
# 500 bytes. etcd and Valkey take no part in pipelines. A load runs with each operation of --ops,
# unless it names its own, as in --loads 1,50:mix,50x16:get.
#
#   set, get         of random keys
#   mix              nine gets to one set
#   trace            shaped like a production cache: see `trace` below. It has its own sizes
#
#   memcached        one process without disk or copies
#   redis            one process that syncs each set to disk
#   redis-benchmark  the same under its own load generator, which takes more of the machine
#   valkey           a primary and two replicas that sync each set, and `WAITAOF 1 1` after it. The
#                    primary answers gets alone, so they are not linearizable
#   etcd, store      three servers that acknowledge a set when it is synced on a majority's disks
#   store-lb         all requests go through its load balancer
#   store-redis      the same by Redis's protocol; all other loads on the store use memcached's
#   store-lease      with `--reads lease`
#   store-spread     the clients are spread over all servers
#   store-5          five servers
#   floor            three bare servers without elections or recovery (server/examples/floor.rs)
#
# VALKEY_SERVER names Valkey's program, if that is not on the PATH:
#
#   micromamba create -p target/valkey -c conda-forge valkey-server
#   VALKEY_SERVER=target/valkey/bin/valkey-server benches/run compare --targets
#
# --json keeps the results, one line for each measurement. `benches/run report` makes tables and a chart
# of that file. "server CPU" is the time of all processes except the load generator.
set -euo pipefail

every=memcached,redis,redis-benchmark,valkey,etcd,floor,store,store-lb,store-redis,store-lease,store-spread,store-5
rounds=3 seconds=10 loads=50 ops=set,get only=memcached,redis,etcd,store json='' dir='' cport=5002 sport=5001
redis_port=21212 floor_port=21213 valkey_server=${VALKEY_SERVER:-valkey-server}
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"
floor=${FLOOR:-$target/examples/floor}

# Cluster 52 of Twitter's cache traces: Juncheng Yang, Yao Yue and Rashmi Vinayak, "A large scale
# analysis of hundreds of in-memory cache clusters at Twitter", OSDI 2020. The figures are from
# stat/2020Mar.md of https://github.com/twitter/cache-trace (CC BY 4.0).
#
#   the trace's  Zipf alpha; the TTLs and their shares; 93 reads (get, gets) to 6 writes (add, cas);
#                the mean sizes: 20 bytes for a key and 273 for a value
#   our choice   the four value sizes that have this mean; one key size, which a seed of five digits
#                gives; the number of keys; every read is a get that hits, and every write is a set
trace=(--op mix --ratio 0.94 --zipf 1.2117 --ttls 1d:0.65,14d:0.27,12h:0.07 --seed 52000
    --value-sizes 100:0.6,300:0.3,1000:0.09,3300:0.01)

while (($#)); do
    case $1 in
        -h | --help) sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0" && exit ;;
        --docs) rounds=3 seconds=3 loads=50 only=memcached,etcd,store-lb && shift ;;
        --targets) rounds=5 seconds=2 loads=1,50,50:mix,200,50x16,50x16k1000000 only=$every && shift ;;
        --rounds | --seconds | --loads | --ops | --only | --json | --dir | --cport | --sport)
            (($# >= 2)) || fail "$1 needs a value"
            printf -v "${1#--}" %s "$2"
            shift 2
            ;;
        *) fail "unknown option $1; see --help" ;;
    esac
done

wants() { [[ ,$only, == *,$1,* ]]; }

wants memcached && need memcached "install it with: apt-get install memcached"
[[ ,$only != *,redis* ]] || need redis-server "install it with: apt-get install redis-server"
wants valkey && need_valkey "$valkey_server" "set VALKEY_SERVER, see --help"
wants etcd && need etcd "install it with: apt-get install etcd-server"
wants etcd && need "$etcd_load" "build it with: cargo build --release -p store-client-bench --example etcd_load"
wants floor && need "$floor" "build it with: cargo build --release -p store-server --example floor"
[[ $only != *store* ]] || need "$store" "build it with: cargo build --release"
begin "$dir"

start_redis() {
    is_free $redis_port
    mkdir "$work/redis-$1"
    redis-server --bind 127.0.0.1 --port $redis_port --dir "$work/redis-$1" --save '' \
        --maxclients 16384 --appendonly yes --appendfsync always >"$work/redis.log" 2>&1 &
    pids+=($!)
    wait_for "$work/redis.log" redis-cli -p $redis_port ping
}

start_floor() {
    is_free $floor_port
    mkdir "$work/floor-$1"
    "$floor" $floor_port "$work/floor-$1" >"$work/floor.log" 2>&1 &
    pids+=($!)
    wait_for "$work/floor.log" "$client" --server 127.0.0.1:$floor_port --timeout 1s set ready yes
}

start_redis-benchmark() { start_redis "$1"; }
start_store-lb() { start_store "$1"; }
start_store-redis() { start_store "$1"; }
start_store-lease() { start_store "$1" --reads lease; }
start_store-spread() { start_store "$1"; }
start_store-5() { servers=5 start_store "$1"; }

# What all server processes have used: processor time in ms, then the resident MiB of the largest.
server_use() {
    local pid all=("${pids[@]}")
    [[ ! $store_runs ]] || mapfile -t all < <(pgrep -f -- "--dir=$store_runs")
    for pid in "${all[@]}"; do cat "/proc/$pid/stat"; done | awk '{ used += $14 + $15; if ($24 > most) most = $24 }
        END { print used * 10, most / 256 }'
}

# generate SYSTEM OPTION...: runs the load generator.
generate() {
    case $1 in
        memcached) "$client" bench --server 127.0.0.1:$memcached_port "${@:2}" ;;
        floor) "$client" bench --server 127.0.0.1:$floor_port "${@:2}" ;;
        redis*) "$client" bench --server 127.0.0.1:$redis_port --redis "${@:2}" ;;
        valkey) "$client" bench --server 127.0.0.1:$valkey_port --redis "${@:2}" ;;
        etcd) "$etcd_load" "${etcd_at[@]}" --clients-per-connection "${ETCD_CLIENTS_PER_CONNECTION:-1}" "${@:2}" ;;
        store-lb) "$client" bench --server "127.0.0.1:$cport" "${@:2}" ;;
        store-redis) "$client" bench --server "127.0.0.1:$cport" --redis "${@:2}" ;;
        store-spread) "$client" bench --lb "127.0.0.1:$cport" --spread "${@:2}" ;;
        store*) "$client" bench --lb "127.0.0.1:$cport" "${@:2}" ;;
    esac
}

# redis_benchmark OPERATION REQUESTS: the load from Redis's own generator, reported like ours.
redis_benchmark() {
    redis-benchmark -p $redis_port -t "$1" -n "$2" -c "$connections" -P "$pipeline" -d "$bytes" -r "$keys" --csv |
        awk -F'"' -v ops="$2" 'END {
            printf "{\"ops\": %d, \"ops_per_s\": %s, \"latency_us\": {\"p50\": %d, \"p99\": %d}}", ops, $4, $10 * 1000, $14 * 1000 }'
}

# takes_part SYSTEM OPERATION: whether the system can run the current load.
takes_part() {
    case $1 in
        # WAITAOF blocks its connection, so Valkey would sync the sets of a pipeline one by one.
        etcd | valkey) ((pipeline == 1)) ;;
        redis-benchmark) [[ $2 == set || $2 == get ]] ;;
    esac
}

# fill SYSTEM OPERATION: stores the keys of the current load, unless the previous load had the same.
fill() {
    local items=(--keys "$keys" -d "$bytes")
    [[ $2 != trace ]] || items=(--keys "$keys" "${trace[@]}")
    [[ $filled != "${items[*]}" ]] || return 0
    generate "$1" --prefill "${items[@]}" -n 1 --keep --json >"$work/fill.json" ||
        fail "the keys cannot be stored in $1"
    [[ $1 != valkey ]] || wait_for_replicas
    filled=${items[*]}
}

# measure SYSTEM OPERATION: adds a line about the current load to the results.
measure() {
    local before after report requests load
    case $2 in
        set | get) load=(--op "$2" -d "$bytes") ;;
        mix) load=(--op mix --ratio 0.9 -d "$bytes") ;;
        trace) load=("${trace[@]}") ;;
    esac
    load+=(-c "$connections" --keys "$keys" --no-prefill --keep --json)
    ((pipeline == 1)) || load+=(-p "$pipeline")
    [[ $1 != valkey ]] || load+=(--waitaof)
    # Sent with its set, a lone WAITAOF asks the replicas before they have synced: see start_valkey.
    [[ $1 != valkey ]] || ((connections > 1)) || load+=(--waitaof-after-reply)
    # More ticks shorten the stalls of a lone client, and only cost time with many.
    [[ $1 != valkey ]] || redis-cli -p $valkey_port config set hz $((connections > 1 ? 100 : 500)) >/dev/null
    # A short run first, to warm up. Redis's generator takes a number of requests instead of a time.
    generate "$1" "${load[@]}" --warmup 1ms --duration 300ms >"$work/warm.json" || fail "the $2 load on $1 failed"
    requests=$(awk -v rate="$(field "$work/warm.json" ops_per_s)" -v s="$seconds" 'BEGIN { printf "%d", rate * s }')
    before=$(server_use)
    case $1 in
        redis-benchmark) report=$(redis_benchmark "$2" "$requests") ;;
        *) report=$(generate "$1" "${load[@]}" --warmup 1ms --duration "${seconds}s") ;;
    esac || fail "the $2 load on $1 failed: $report"
    after=$(server_use)
    printf '{"round": %s, "system": "%s", "load": "%s", "op": "%s", "server_cpu_ms": %s, "resident_mib": %s, "report": %s}\n' \
        "$round" "$1" "${each%:*}" "$2" $((${after% *} - ${before% *})) "${after#* }" "${report//$'\n'/}" >>"$json"
}

any='(set|get|mix|trace)'
form='^([1-9][0-9]*)(x([1-9][0-9]*))?(k([1-9][0-9]*))?(d([1-9][0-9]*))?(:'$any')?$'
[[ $ops =~ ^$any(,$any)*$ ]] || fail "--ops takes a list of set, get, mix and trace, not $ops"
for each in ${loads//,/ }; do
    [[ $each =~ $form ]] || fail "--loads takes a list like 50,200,50x16,50:mix, not $loads"
    [[ ! ${BASH_REMATCH[7]} || ${BASH_REMATCH[9]:-$ops} != *trace* ]] ||
        fail "the trace has its own value sizes: leave out the d of $each"
done
for system in ${only//,/ }; do
    [[ ,$every, == *,$system,* ]] || fail "there is no system $system; see --help"
done
: >"${json:=$work/results.json}"
ulimit -n "$(ulimit -Hn)"

for ((round = 1; round <= rounds; round++)); do
    for system in ${only//,/ }; do
        printf 'round %s of %s: %s\n' "$round" "$rounds" "$system" >&2
        "start_$system" "$round"
        filled=''
        for each in ${loads//,/ }; do
            [[ $each =~ $form ]]
            connections=${BASH_REMATCH[1]} pipeline=${BASH_REMATCH[3]:-1}
            keys=${BASH_REMATCH[5]:-100000} bytes=${BASH_REMATCH[7]:-100} operations=${BASH_REMATCH[9]:-$ops}
            for operation in ${operations//,/ }; do
                takes_part "$system" "$operation" || continue
                fill "$system" "$operation"
                measure "$system" "$operation"
            done
        done
        stop_processes
        rm -rf "$work"/{redis,valkey,etcd,floor,store}-"$round"
    done
done

printf '%s s each, medians of %s rounds, %s cores, load %s\n\n' \
    "$seconds" "$rounds" "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
"$root/benches/scenarios/report" "$json"
