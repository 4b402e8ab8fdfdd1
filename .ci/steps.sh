# shellcheck shell=bash
# How .ci/run and .ci/release run their steps. The first step that fails ends the script, and a table
# of times is printed in any case.
set -euo pipefail
# shellcheck source=.ci/path.sh
source .ci/path.sh

# A test that would leave out a part fails instead.
export CI=true
# Without the files for later builds, this one is faster.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

outputs=$(mktemp -d)
touch "$outputs/times"

# Runs a command, and notes its time for the table at the end.
step() {
    local words=$*
    local TIMEFORMAT="%0R %0U %0S ${words:0:80}"
    printf '\n== %d:%02d %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$words"
    (time "$@" 2>&1) 2>>"$outputs/times"
}

# A step that also fails if it hangs, or leaves something out.
tests() {
    step .ci/watchdog "$@"
}

# Tests on the programs of `cargo build-shipped`. Nothing may run beside them.
tests_of_shipped() {
    STORE_PROGRAMS=$PWD/target/release tests "$@"
}

# `beside FUNCTION` runs it beside the others, as a process group of its own, which ends with this
# script. `outcome FUNCTION` prints what it has said, and fails if it has failed.
declare -A groups
beside() {
    set -m
    "$1" </dev/null >"$outputs/$1" 2>&1 &
    groups[$1]=$!
    set +m
}
outcome() {
    local status=0
    wait "${groups[$1]}" || status=$?
    unset "groups[$1]"
    cat "$outputs/$1"
    return $status
}

finish() {
    local status=$? group wall user system words
    for group in "${groups[@]}"; do kill -- "-$group" 2>/dev/null || true; done
    printf '\nseconds  processor  step\n'
    while read -r wall user system words; do
        printf '%7d  %9d  %s\n' "$wall" $((user + system)) "$words"
    done <"$outputs/times"
    printf '%7d  %9s  in all\n' $SECONDS ''
    rm -rf "$outputs"
    if ((status)); then echo "!! $0 has failed."; fi
}
trap finish EXIT
