#!/usr/bin/env bash
# Measures how the time of a listing grows with the keys: on one server with a hundredth, a tenth and
# all of the items. Each run begins without an index. Leaves no process and no file.
#
#   cargo build --release
#   benches/run listing [FIGURE...] [--items 10000000] [--rounds 1] [--dir DIR] [--cport 5002] [--sport 5001]
#
#   list  client list
#   dump  client dump
#
# Without a FIGURE, it measures them all.
set -euo pipefail

items=10000000 rounds=1 dir='' cport=5002 sport=5001 figures=()
# shellcheck source=benches/scenarios/systems.sh
source "$(dirname "${BASH_SOURCE[0]}")/systems.sh"

read_options "list dump" "$@"
need "$store" "build it with: cargo build --release"
begin "$dir"
servers=1

ask() { "$client" --lb "127.0.0.1:$cport" --timeout 60s "$@"; }

server_pid() { tr -d ' \n' <"$store_runs/srv-1/lock"; }
server_cpu_s() { awk -v hz="$(getconf CLK_TCK)" '{ print ($14 + $15) / hz }' "/proc/$(server_pid)/stat"; }
server_mib() { awk '/^VmRSS/ { printf "%.0f", $2 / 1024 }' "/proc/$(server_pid)/status"; }

# measure FIGURE KEYS: prints a row of the table.
measure() {
    local cpu mib wall user system TIMEFORMAT='%R %U %S'
    # A server that starts has no index.
    "$store" down --dir "$store_runs" >"$work/down.log" 2>&1
    "$store" up --servers "$servers" --dir "$store_runs" >"$work/up.log" 2>&1
    wait_for "$work/up.log" ask ping
    cpu=$(server_cpu_s) mib=$(server_mib)
    { time ask "$1" >"$work/lines" 2>"$work/errors"; } 2>"$work/time" || fail "$(cat "$work/errors")"
    (($(wc -l <"$work/lines") == $2)) || fail "client $1 has not printed $2 lines"
    read -r wall user system <"$work/time"
    awk -v row="| $1 | $2 | $wall" "BEGIN { printf \"%s | %.2f | %.2f | %d |\\n\", row,
        $user + $system, $(server_cpu_s) - $cpu, $(server_mib) - $mib }"
}

printf '%s cores, load %s\n\n' "$(nproc)" "$(cut -d' ' -f1 /proc/loadavg)"
printf '| command | keys | s | CPU s of client | CPU s of server | MiB more in server |\n'
printf '| --- | ---: | ---: | ---: | ---: | ---: |\n'
for keys in $((items / 100)) $((items / 10)) "$items"; do
    start_store "$keys"
    ask delete ready >/dev/null
    awk -v keys="$keys" 'BEGIN {
        for (n = 0; n < keys; n++) printf "{\"key\":\"user:%010d\",\"value\":\"%032d\"}\n", n, n }' |
        ask load - >/dev/null
    for figure in "${figures[@]}"; do
        for ((round = 1; round <= rounds; round++)); do measure "$figure" "$keys"; done
    done
    stop_processes
done
