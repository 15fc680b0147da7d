#!/bin/bash
# Builds the benchmark `wide` and the programs that it compares jraft with, and runs it. It times
# each kind of call through each interface, and prints the worst ratio first.
#
#   tests/bench/wide.sh [ARGUMENT ...]     the arguments of `wide`; default: all cases
#   tests/bench/wide.sh 'sqlite get-one' --rounds 5
#
# To measure a change, copy wide, jraft-bench, jraft-admin and jraft-kv from target/release to a
# directory, make the change, and add `--compare DIRECTORY`.
#
# A round of all cases takes about 10 minutes after the build; keep the machine idle meanwhile.
#
# Requires Linux, Rust, a C compiler, Go, Python 3, and Redis or Valkey.
# Environment variables, with their defaults:
#   PROFILE (release)   the Cargo profile of jraft and of its peers
set -u
cd "$(dirname "$0")/../.." || exit 2
PROFILE=${PROFILE:-release}
. tests/interop/lib.sh
wide=$target/$benchmark_profile/wide
is_help=$(case ${1:-} in -h | --help) echo true ;; esac)
[ -z "$is_help" ] || { print_help tests/bench/wide.sh; [ ! -x "$wide" ] || "$wide" --help; exit; }

require go Go golang-go
cargo build --profile "$benchmark_profile" -p jraft-bench -p jraft-admin -p jraft-kv \
  --features jraft-bench/sqlite --bin wide --bin jraft-bench --bin jraft-admin --bin jraft-kv || exit 2
build_peer hiqlite
build_peer raft-rs
go build -C tests/bench/peers -o "$peer_programs/" ./dragonboat || exit 2

data=$(new_dir wide)
trap 'rm -rf "$data"' EXIT
TMPDIR=$data "$wide" --peers "$peer_programs" "$@"
