#!/usr/bin/env bash
# Stands in for each step of the gate, under its name. The step $STEP runs the command $FAULT.
name=$0
[[ $name != /* ]] || name=${name##*/}
call="$name${*:+ $*}"
echo "$call" >>"$PLAYED"
if [[ -v STEP && $call == "$STEP" ]]; then eval "$FAULT"; fi
