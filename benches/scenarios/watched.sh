#!/usr/bin/env bash
# Measures what it costs a cluster to be watched. Prints a table for each figure. Leaves no process
# and no file.
#
#   cargo build --release
#   benches/run watched [FIGURE...] [--items 1000000] [--rounds 5] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   scrape   the time of a scrape of all metrics, with seven servers
#   load     throughput while somebody has a dashboard open and asks for all metrics each second, as a
#            part of that without them
#   cpu      the processor time that this takes, in a cluster at rest: a noisy machine hides less of it
#   all      throughput with all of that, as a part of that of a build which counts and times nothing
#            (uncounted.patch), both at once on one core. It makes that build, unless UNCOUNTED names it
#   streams  the time until the load balancer names another leader after the first one was killed,
#            alone and while 1,000 clients ask for its dashboard all the time
#
# Without a FIGURE, it measures them all.
set -euo pipefail

items=1000000 rounds=5 dir='' cport=5002 sport=5001 figures=()
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"

read_options "scrape load cpu all streams" "$@"
need curl "install it with: apt-get install curl"
begin "$dir"
http=$((cport + 78)) server_http=$((cport + 79))

# summary: the median and the highest of the numbers in the input.
summary() { sort -g | awk '{ all[NR] = $1 } END { printf "%.1f | %.1f |\n", all[int((NR + 1) / 2)], all[NR] }'; }

# scrapes PORT: how long each of 40 scrapes takes, in ms.
scrapes() {
    local scrape
    for ((scrape = 0; scrape < 40; scrape++)); do
        curl -sf -o /dev/null -w '%{time_total}\n' "http://127.0.0.1:$1/metrics"
        # An answer is used again for 0.2 s.
        sleep 0.3
    done | awk '{ print 1000 * $1 }'
}

measure_scrape() {
    servers=7 start_store scrape --http "$http"
    "$store" stop srv-7 --dir "$store_runs" >"$work/stop.log"
    "$store" addsrv --name srv-7 --http "$server_http" --dir "$store_runs" >"$work/addsrv.log"
    "$client" bench --lb "127.0.0.1:$cport" --prefill --keys "$items" --requests 1 --keep --json >"$work/fill.json"
    printf '| scrape of | median ms | max ms |\n| --- | ---: | ---: |\n'
    printf '| the load balancer | %s\n' "$(scrapes "$http" | summary)"
    printf '| a server | %s\n' "$(scrapes "$server_http" | summary)"
}

# operations OP: how many per second.
operations() {
    "$client" bench --lb "127.0.0.1:$cport" --op "$1" --duration 2s --keep --json >"$work/$1.json"
    field "$work/$1.json" ops_per_s
}

# while_watched COMMAND...: runs the command while the cluster is watched.
while_watched() {
    # One process for all scrapes: to start a curl each second takes 1% of two cores.
    curl -s --rate 1/s "http://127.0.0.1:$http/metrics#[1-100000]" >/dev/null &
    pids+=($!)
    curl -sN -o /dev/null "http://127.0.0.1:$http/api/stream" &
    pids+=($!)
    "$@"
    kill "${pids[@]}"
    wait "${pids[@]}" 2>/dev/null || true
    pids=()
}

# watched OP: the operations per second while the cluster is watched.
watched() { while_watched operations "$1"; }

measure_load() {
    local round op way ways
    start_store load --http "$http"
    for ((round = 1; round <= 3 * rounds; round++)); do
        # In turn, because the machine may get faster or slower meanwhile.
        ways=(watched operations)
        ((round % 2)) || ways=(operations watched)
        for op in set get; do
            for way in "${ways[@]}"; do "$way" $op >>"$work/$way.$op"; done
        done
    done
    printf '| watched / not | median | lowest | highest |\n| --- | ---: | ---: | ---: |\n'
    for op in set get; do
        paste "$work/watched.$op" "$work/operations.$op" | awk '{ print $1 / $2 }' | sort -g |
            awk -v op=$op '{ all[NR] = $1 } END { printf "| %ss | %.2f | %.2f | %.2f |\n", op, all[int((NR + 1) / 2)], all[1], all[NR] }'
    done
}

# used_us: the processor time of all threads of all nodes so far.
used_us() {
    local lock
    for lock in "$store_runs"/*/lock; do cat "/proc/$(tr -d ' \n' <"$lock")"/task/*/schedstat; done |
        awk '{ ns += $1 } END { printf "%.0f", ns / 1000 }'
}

# busy: the milliseconds of processor time that they take in each of the next ten seconds.
busy() {
    local before
    before=$(used_us)
    sleep 10
    awk -v us=$(($(used_us) - before)) 'BEGIN { print us / 10000 }'
}

measure_cpu() {
    local round
    start_store cpu --http "$http"
    for ((round = 1; round <= rounds; round++)); do
        while_watched busy >>"$work/busy.watched"
        busy >>"$work/busy.alone"
    done
    printf '| ms per s, all nodes | median | highest |\n| --- | ---: | ---: |\n'
    printf '| not watched | %s\n| watched | %s\n' "$(summary <"$work/busy.alone")" "$(summary <"$work/busy.watched")"
}

# build_uncounted: builds a copy of this tree with uncounted.patch, and prints the program's path.
build_uncounted() {
    local folder=${CARGO_TARGET_DIR:-$root/target}/uncounted
    rm -rf "$folder/tree" && mkdir -p "$folder/tree"
    (cd "$root" && git ls-files -z | xargs -0 cp -p --parents -t "$folder/tree")
    patch -s -p1 -d "$folder/tree" <"$root/benches/scenarios/uncounted.patch" &&
        cargo build -q --release --manifest-path "$folder/tree/Cargo.toml" --target-dir "$folder" --bin store &&
        printf '%s' "$folder/release/store"
}

# load WAY PORT OP: notes the operations per second of that cluster, and its processor time for each.
load() {
    local store_runs=$work/store-$1 before
    before=$(used_us)
    "$client" bench --lb "127.0.0.1:$2" --op "$3" --keys 1000 --warmup 1ms --duration 2s --keep --json >"$work/$1.json"
    echo "$(field "$work/$1.json" ops_per_s) $(($(used_us) - before)) $(field "$work/$1.json" ops)" |
        awk '{ print $1, $2 / $3 }' >>"$work/$1.$3"
}

# both_loads: loads both clusters at the same time, so a machine that changes its speed slows both.
both_loads() {
    local op
    for op in set get; do
        load uncounted $((cport + 10)) $op &
        load counted "$cport" $op
        wait $!
    done
}

# ratio OP COLUMN: the geometric mean of the ratios of all rounds, and its 95% confidence interval.
ratio() {
    paste "$work/counted.$1" "$work/uncounted.$1" | awk -v column="$2" '
        { ratio = log($column / $(column + 2)); sum += ratio; squares += ratio ^ 2 }
        END {
            mean = sum / NR; error = 2 * sqrt((squares / NR - mean ^ 2) / (NR - 1))
            printf "%.3f (%.3f to %.3f)", exp(mean), exp(mean - error), exp(mean + error)
        }'
}

measure_all() {
    local round op cores uncounted=${UNCOUNTED:-}
    [[ $uncounted ]] || uncounted=$(build_uncounted) || fail "the build without counters has failed"
    # On two cores, the scheduler's choice of a core matters more than the difference.
    cores=$(taskset -p $$ | awk '{ print $NF }')
    taskset -pc 0 $$ >/dev/null
    # Each round has new clusters, because one can be faster than another all its life.
    for ((round = 1; round <= 6 * rounds; round++)); do
        store=$uncounted cport=$((cport + 10)) sport=$((sport + 10)) start_store uncounted --http off --log-slow 0
        start_store counted --http "$http"
        while_watched both_loads
        stop_processes
        rm -rf "$work"/store-*counted
    done
    taskset -p "$cores" $$ >/dev/null
    printf '| with / without | operations per second | processor time for each |\n| --- | ---: | ---: |\n'
    for op in set get; do printf '| %ss | %s | %s |\n' $op "$(ratio $op 1)" "$(ratio $op 2)"; done
}

# named: the server that the load balancer names first; `end` if there is none.
named() {
    local first line
    printf 'get-servers\r\n' >&"$lb"
    read -r first <&"$lb"
    line=$first
    while [[ $line != end* ]]; do read -r line <&"$lb"; done
    printf '%s' "${first%$'\r'}"
}

# succession: kills the leader, and prints the milliseconds until another one is named.
succession() {
    local before after began folder
    before=$(named)
    folder=$(dirname "$(grep -l "\"$before\"" "$store_runs"/srv-*/settings.json)")
    began=${EPOCHREALTIME/./}
    kill -9 "$(tr -d ' \n' <"$folder/lock")"
    after=$before
    while [[ $after == "$before" || $after == end ]]; do after=$(named); done
    printf '%s\n' $(((${EPOCHREALTIME/./} - began) / 1000))
    "$store" up --dir "$store_runs" >"$work/up.log"
}

# crowd: 1,000 clients ask for the stream of a dashboard, and again once it has ended.
crowd() {
    local client_number open=()
    ulimit -n 4096
    while :; do
        for ((client_number = 0; client_number < 1000; client_number++)); do
            [[ ${open[client_number]-} ]] && exec {open[client_number]}>&-
            exec {open[client_number]}<>"/dev/tcp/127.0.0.1/$http"
            printf 'GET /api/stream HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n' >&"${open[client_number]}"
        done
    done 2>/dev/null
}

measure_streams() {
    local round way
    start_store streams --http "$http"
    exec {lb}<>"/dev/tcp/127.0.0.1/$cport"
    printf '| dashboards | median ms | max ms |\n| --- | ---: | ---: |\n'
    for way in none '1,000'; do
        if [[ $way != none ]]; then
            crowd &
            pids+=($!)
            sleep 5
        fi
        for ((round = 1; round <= rounds; round++)); do
            sleep 2
            succession
        done >"$work/successions"
        printf '| %s | %s\n' "$way" "$(summary <"$work/successions")"
    done
    exec {lb}>&-
}

printf '%s items, %s cores, load %s\n' "$items" "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
for figure in "${figures[@]}"; do
    printf '\n%s\n\n' "$figure"
    "measure_$figure"
    stop_processes
done
