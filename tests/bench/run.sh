#!/bin/bash
# Runs all benchmarks of docs/benchmarks.md one after the other, and rewrites its data, tables and
# charts. The results for state on disk and for SQLite are only printed. Each of the scripts has
# --help.
#
# Requires Rust, Go, Python 3, a JDK, Maven, and Redis or Valkey. Keep the machine idle meanwhile.
set -eu
cd "$(dirname "$0")/../.."
. tests/interop/lib.sh
[ $# = 0 ] || { print_help tests/bench/run.sh; exit; }

save() { # NAME COMMAND...: replaces docs/NAME with the output, unless the command fails
  "${@:2}" >"$target/$1"
  mv "$target/$1" docs
}

export ROUNDS=${ROUNDS:-3}
tests/bench/failover.sh
tests/bench/app.sh
tests/bench/groups.sh
tests/bench/overload.sh
tests/bench/long-links.sh
save benchmarks.csv tests/bench/peers.sh
jraft-example/kv/scripts/bench.py --rounds "$ROUNDS" --seconds 2 --keys 200000 --publish \
  set:64 set:512 set:64:16 get:64
tests/bench/chart.py
tests/bench/on-disk.py --only restart --mib 256 --store sqlite rows
tests/bench/on-disk.py --only random --store sqlite rows
tests/bench/on-disk.py --only callers --store sqlite
tests/bench/sqlite.sh
