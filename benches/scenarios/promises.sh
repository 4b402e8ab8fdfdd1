#!/usr/bin/env bash
# Measures what the store promises beside its throughput, with a memcached in the same run where it
# has a counterpart. Prints a table for each figure. Leaves no process and no file.
#
#   cargo build --release --workspace --bins --examples
#   benches/run promises [FIGURE...] [--items 1000000] [--rounds 3] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   protocols  requests that a core parses and answers, for text, meta and binary
#   memory     resident bytes per item of 16 + 100 bytes with a time to live, and beside the items
#   expiry     latencies while all items expire in the same second
#   prefix     latencies while all items are deleted by their prefix
#   tls        throughput with and without TLS
#   migrate    items that `store migrate` copies from a memcached
#   large      sets of 1 MiB, beside three files that are written and synced at once
#
# Without a FIGURE, it measures them all.
set -euo pipefail

items=1000000 rounds=3 dir='' cport=5002 sport=5001 figures=()
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"

read_options "protocols memory expiry prefix tls migrate large" "$@"
need memcached "install it with: apt-get install memcached"
need "$store" "build it with: cargo build --release"
begin "$dir"

# at SYSTEM: how `client` reaches it.
at() {
    case $1 in
        memcached) printf -- '--server 127.0.0.1:%s' "$memcached_port" ;;
        store) printf -- '--lb 127.0.0.1:%s' "$cport" ;;
    esac
}

# fill SYSTEM EXPTIME: sets every item once, `bench:1:00000000` and so on.
fill() {
    # shellcheck disable=SC2046 # two words
    "$client" bench $(at "$1") --prefill --keys "$items" --exptime "$2" --requests 1 --keep --json >"$work/fill.json"
}

# resident SYSTEM: MiB in memory; of the store, those of the server that has most.
resident() {
    local pid folder
    case $1 in
        memcached) printf '%s\n' "${pids[0]}" ;;
        store) for folder in "$store_runs"/srv-*; do tr -d ' \n' <"$folder/lock" && echo; done ;;
    esac | while read -r pid; do awk '/^VmRSS/ { print $2 / 1024 }' "/proc/$pid/status"; done | sort -g | tail -1
}

measure_protocols() {
    "$target/examples/protocol_bench"
}

# A process has memory that does not grow with its items. So this measures two numbers of them: the
# difference is what an item takes, and the rest is beside the items.
measure_memory() {
    local few=$items items system empty loaded
    printf '| system | items | empty MiB | loaded | overwritten twice |\n| --- | ---: | ---: | ---: | ---: |\n'
    for items in "$few" $((4 * few)); do
        start_memcached
        start_store "memory-$items"
        for system in memcached store; do
            empty=$(resident $system)
            fill $system 86400
            loaded=$(resident $system)
            fill $system 86400
            fill $system 86400
            printf '| %s | %s | %.0f | %.0f | %.0f |\n' $system "$items" "$empty" "$loaded" "$(resident $system)"
        done
        stop_processes
    done >"$work/memory"
    cat "$work/memory"
    printf '\n| system | bytes per item, loaded | overwritten | MiB beside the items, loaded | overwritten |\n'
    printf '| --- | ---: | ---: | ---: | ---: |\n'
    awk -F' *[|] *' '!($2 in few) { few[$2] = $3; loaded[$2] = $5; again[$2] = $6; next } {
        a = ($5 - loaded[$2]) / ($3 - few[$2]); b = ($6 - again[$2]) / ($3 - few[$2])
        printf "| %s | %.0f | %.0f | %.0f | %.0f |\n", $2, a * 2^20, b * 2^20, $5 - a * $3, $6 - b * $3 }' "$work/memory"
}

# longest_sync SECONDS: the longest of small writes with a sync, beside the store's, in microseconds.
# A request that waits for a disk that stalls takes as long, whatever the store does.
longest_sync() {
    python3 - "$work/probe" "$1" <<'END'
import os, sys, time
file, longest = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY), 0
until = time.monotonic() + float(sys.argv[2])
while (began := time.monotonic()) < until:
    os.pwrite(file, b"x" * 200, 0)
    os.fdatasync(file)
    longest = max(longest, time.monotonic() - began)
    time.sleep(0.002)
print(round(longest * 1e6))
END
}

# watch SYSTEM WHEN: latencies of a light load of other keys for 12 s. The store needs eight of them to
# free a million items.
watch() {
    longest_sync 12.5 >"$work/sync" &
    local probe=$!
    # shellcheck disable=SC2046 # two words
    "$client" bench $(at "$1") --op mix --ratio 0.5 --connections 10 --rate 2000 --keys 1000 --seed 2 \
        --warmup 500ms --duration 12s --json >"$work/watch.json"
    wait $probe
    printf '| %s | %s | %s | %s | %s | %s |\n' "$1" "$2" "$(field "$work/watch.json" p99)" \
        "$(field "$work/watch.json" p999)" "$(field "$work/watch.json" max)" "$(<"$work/sync")"
}

watch_header() {
    printf '| system | meanwhile | p99 us | p99.9 us | max us | longest bare sync us |\n'
    printf '| --- | --- | ---: | ---: | ---: | ---: |\n'
}

measure_expiry() {
    local system round took at_s
    start_memcached
    start_store expiry
    watch_header
    for system in memcached store; do
        took=$SECONDS
        fill $system 0
        took=$((SECONDS - took))
        for ((round = 1; round <= rounds; round++)); do
            watch $system nothing
            at_s=$(($(date +%s) + 2 * took + 5))
            fill $system $at_s
            (($(date +%s) < at_s - 2)) || fail "filling took much longer than the first time; try again"
            sleep $((at_s - 2 - $(date +%s)))
            watch $system 'all items expire'
        done
    done
}

measure_prefix() {
    local round deleting
    start_store prefix
    watch_header
    for ((round = 1; round <= rounds; round++)); do
        fill store 0
        watch store nothing
        (sleep 2 && "$client" --lb "127.0.0.1:$cport" delete --prefix bench:1: >"$work/delete.log") &
        deleting=$!
        watch store 'all items are deleted'
        wait $deleting
    done
}

measure_tls() {
    local round op way access
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=store \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE -keyout "$work/key.pem" -out "$work/cert.pem" 2>"$work/openssl.log" ||
        fail "openssl cannot make a certificate: $(tail -3 "$work/openssl.log")"
    printf '| round | connections | sets per s | gets per s |\n| ---: | --- | ---: | ---: |\n'
    for ((round = 1; round <= rounds; round++)); do
        for way in plain TLS; do
            access=()
            unset STORE_TLS_CA
            if [[ $way == TLS ]]; then
                access=(--tls-cert "$work/cert.pem" --tls-key "$work/key.pem")
                export STORE_TLS_CA=$work/cert.pem
            fi
            start_store "$way-$round" "${access[@]}"
            printf '| %s | %s |' "$round" "$way"
            for op in set get; do
                "$client" bench --lb "127.0.0.1:$cport" --op $op --duration 3s --keep --json >"$work/$op.json"
                printf ' %.0f |' "$(field "$work/$op.json" ops_per_s)"
            done
            printf '\n'
            stop_processes
        done
    done
    unset STORE_TLS_CA
}

measure_migrate() {
    local begun took_ms
    start_memcached
    start_store migrate
    fill memcached 86400
    begun=$(date +%s%3N)
    "$store" migrate --from "127.0.0.1:$memcached_port" --dir "$store_runs" >"$work/migrate.log" 2>&1 ||
        fail "\`store migrate\` failed: $(tail -3 "$work/migrate.log")"
    took_ms=$(($(date +%s%3N) - begun))
    printf '%s items in %s ms: %s per minute\n' "$items" $took_ms $((items * 60000 / took_ms))
}

measure_large() {
    local round begun file
    start_store large
    printf '| round | store, MiB per s | each of three files, MiB per s |\n| ---: | ---: | ---: |\n'
    for ((round = 1; round <= rounds; round++)); do
        "$client" bench --lb "127.0.0.1:$cport" -c 8 -d 1048576 --keys 16 --duration 4s --keep --json >"$work/large.json"
        begun=$(date +%s%3N)
        for file in 1 2 3; do
            dd if=/dev/zero of="$work/file-$file" bs=4M count=64 oflag=dsync status=none &
        done
        wait
        printf '| %s | %.0f | %s |\n' "$round" "$(field "$work/large.json" ops_per_s)" $((256000 / ($(date +%s%3N) - begun)))
        rm "$work"/file-*
    done
}

printf '%s items, %s cores, load %s\n' "$items" "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
for figure in "${figures[@]}"; do
    printf '\n%s\n\n' "$figure"
    "measure_$figure"
    stop_processes
done
