#!/usr/bin/env bash
# Plays redis-cli and redis-benchmark as run.py plays the clients for Python. A line of a session is
# one for the shell, in which `cli` and `benchmark` are these two with the server's address.
set -uo pipefail
name=$1 mode=$2
access=(-h "$3" -p "$4")
[[ ! -v LOGIN ]] || access+=(--no-auth-warning --user "${LOGIN%:*}" --pass "${LOGIN#*:}")
[[ ! -v CA ]] || access+=(--tls --cacert "$CA")

cli() { redis-cli -e "${access[@]}" "$@"; }
benchmark() { redis-benchmark "${access[@]}" --csv "$@"; }

session() {
    while read -r -u 3 line; do
        printf '%s\n' "$line"
        [[ $line == '#'* ]] && continue
        { eval "$line" || printf 'error: exit code %d\n' $?; } 2>&1 | sed 's/^/    /'
    done 3<"$(dirname "$0")/$name.txt"
}

rounds() {
    local sent=0 found
    until [[ -e $UNTIL ]]; do
        if [[ $name == redis-cli ]]; then
            cli -r 20 incr "$name:counter" || exit
        else
            benchmark -n 100 -c 5 -P 4 incr "$name:$$" >/dev/null || exit
            found=$(cli get "$name:$$")
            ((found == (sent += 100))) || { echo "$sent INCRs have counted to $found" && exit 1; }
            cli incr "$name:counter" || exit
        fi
    done
}

cut_off() { cli incr "$KEY" || true; }

failure() { if cli get k; then echo misses; else echo fails; fi; }

streams() {
    local id
    cli --json xinfo stream "$STREAM"
    # Without -e, an error is printed like any other reply.
    for id in $IDS; do redis-cli "${access[@]}" --json xread block 1 streams "$STREAM" "$id"; done
}

# `cut` is a command that sessions use.
"${mode/cut/cut_off}"
