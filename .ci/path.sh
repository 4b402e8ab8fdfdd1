# shellcheck shell=bash
# Puts the programs that .ci/install keeps below target/ on the PATH. In the repository's root:
#
#   source .ci/path.sh
PATH=$PWD/target/lints/bin:$PWD/target/tools/bin:$PWD/target/prometheus/usr/bin:$PATH
PATH=$PWD/target/redis:$PATH
