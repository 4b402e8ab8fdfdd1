# shellcheck shell=bash disable=SC2034
# How the suites `faults` and `shipping` are divided. One script runs the modules of a list, and
# the other one skips just those. So every test runs, also a new one.

# .ci/release runs these, and .ci/run the rest of `faults`.
long_faults=(
    balancers:: by_hand:: commands:: crowded:: disk_errors:: first_start:: greedy:: health::
    interrupted:: joining:: large_values:: links:: listing:: long_frames:: long_requests:: machine:: membership::
    long_absence:: other_hosts:: regions:: relays:: rivals:: slow:: slow_network:: soak::
)

# .ci/run runs these.
compatibility=(released_api:: released_data:: released_scripts:: rolling_upgrade::)

# .ci/run also runs these, which cover S3 and OTLP. Only the shipped programs have those features.
features=(restores:: spans::)

# The parts of .ci/release with these names. Its part `shipping` runs what no list names.
manual=(documents:: hints:: several_hosts::)
packages=(archive:: packages:: service::)
kubernetes=(helm:: kubernetes:: platforms::)
