# shellcheck shell=bash disable=SC2034
# How .ci/release divides the suites `faults` and `shipping`. One step runs the modules of a list,
# and another one skips just those. So every test runs, also a new one.

# These run after the rest of `faults`, which finds more in less time.
long_faults=(
    balancers:: by_hand:: commands:: crowded:: disk_errors:: first_start:: greedy:: health::
    interrupted:: joining:: large_values:: links:: listing:: long_frames:: long_requests:: machine:: membership::
    long_absence:: other_hosts:: regions:: relays:: rivals:: slow:: slow_network:: soak::
)

# The parts of .ci/release with these names. Its part `shipping` runs what no list names.
upgrades=(released_api:: released_data:: released_scripts:: rolling_upgrade::)
manual=(documents:: hints:: several_hosts::)
packages=(archive:: packages:: service::)
kubernetes=(helm:: kubernetes:: platforms::)
