#!/usr/bin/env bash
# Runs seven files of the test suite of Redis 7.0.15 against three processes with one shard.
# The suite expects the process to which it connects to list all keys.
#
# Usage: redis-suite.sh
#
# skip.txt lists the tests that need a command or feature that jraft-kv lacks. The others run
# unmodified, except that `adapt` below removes Redis's internal settings and its functions.
# The run fails if a test fails, if an entry of skip.txt matches no test, or if fewer tests pass
# than expected. The output is saved in target/kv-scripts/redis-suite.log.
#
# Needs Python 3.15 and Tcl 8.6. Downloads Debian's source package of Redis with apt-get, without
# root and without changing the system's sources.
#
# Environment: see `cluster.py --help`, and
#   REDIS_SOURCE   that package, unpacked and with Debian's patches, on systems without apt-get
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

# A minimum, because Debian's security updates add tests.
expected_passes=307

download() {
    need apt-get "set REDIS_SOURCE; see --help"
    need dpkg-source "run \`apt-get install dpkg-dev\`"
    local apt=$work/apt keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    [[ -f $keyring ]] || fail "$keyring is missing; run \`apt-get install debian-archive-keyring\`"
    trap 'rm -rf "$work/apt"' EXIT
    mkdir -p "$apt/lists/partial" "$apt/parts"
    echo "deb-src [signed-by=$keyring] http://deb.debian.org/debian bookworm main" >"$apt/sources.list"
    local options=(-qq -o "Dir::Etc::SourceList=$apt/sources.list" -o "Dir::Etc::SourceParts=$apt/parts"
        -o "Dir::State::Lists=$apt/lists" -o "Dir::Cache=$apt" -o "APT::Sandbox::User=$(id -un)"
        -o Dir::State::status=/dev/null)
    apt-get "${options[@]}" update
    (cd "$apt" && apt-get "${options[@]}" source redis)
    mv "$apt/redis-7.0.15" "$source"
    rm -rf "$apt"
}

# Copies the suite without what skip.txt cannot exclude: the settings of Redis's hash encodings, and
# the second run of each script as a function, which has the same name as the first.
adapt() {
    rm -rf "$suite"
    mkdir -p "$suite"
    cp -R "$source/runtest" "$source/tests" "$suite"
    sed '/r config set hash-max-/d; /memory_usage/d' "$source/tests/unit/type/hash.tcl" \
        >"$suite/tests/unit/type/hash.tcl"
    sed 's/^foreach is_eval {0 1}/foreach is_eval {1}/' "$source/tests/unit/scripting.tcl" \
        >"$suite/tests/unit/scripting.tcl"
}

need tclsh8.6 "run \`apt-get install tcl8.6\`"
source=${REDIS_SOURCE:-$work/redis-7.0.15}
[[ -n ${REDIS_SOURCE:-} || -d $source ]] || download
[[ -x $source/runtest ]] || fail "$source does not contain the source of Redis"
[[ -n ${KV_PORTS:-} ]] || JRAFT_KV_SHARDS=1 exec "$scripts/cluster.py" "$0"

read -r port _ <<<"$KV_PORTS"
log=$work/redis-suite.log skipfile=$work/redis-suite.skip suite=$work/redis-suite
adapt
# The harness does not allow comments.
sed '/^#/d; /^$/d' "$scripts/skip.txt" >"$skipfile"

status=0
# TERM turns the colors off. The harness itself listens on a port just below --baseport.
(cd "$suite" && TERM=dumb ./runtest --host 127.0.0.1 --port "$port" --baseport $((port + 100)) \
    --cluster-mode --ignore-encoding --ignore-digest --durable --timeout 120 \
    --tags "-needs:debug -needs:repl -needs:save -needs:config-maxmemory" --skipfile "$skipfile" \
    --single unit/type/string --single unit/type/incr --single unit/expire --single unit/keyspace \
    --single unit/multi --single unit/type/hash --single unit/scripting) \
    2>&1 | tee "$log" || status=$?

count() { grep -cE "^\[($1)\]: " "$log" || true; }
passed=$(count ok) failed=$(count 'err|exception')
awk '{ count[$1]++ } /^\[[0-9\/]+ done\]/ {
    printf "%-18s %3d passed, %2d skipped, %2d ignored\n", $3, count["[ok]:"], count["[skip]:"], count["[ignore]:"]
    split("", count)
}' "$log"
echo "$passed passed, $(count skip) skipped, $(count ignore) ignored, $failed failed"

[[ $status == 0 && $failed == 0 ]] || fail "the suite failed; see $log"
unused=$(grep -vxFf <(sed -n 's/^\[skip\]: //p' "$log") "$skipfile" || true)
[[ -z $unused ]] || fail "these entries of skip.txt match no test:"$'\n'"$unused"
((passed >= expected_passes)) || fail "expected $expected_passes tests to pass, got $passed"
