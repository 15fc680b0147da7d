#!/usr/bin/env bash
# Checks that redis-cli, redis-benchmark and redis-py work with jraft-kv, in plain and cluster mode.
#
# Usage: clients.sh
#
# All checks run twice, against three processes without and with a password.
#
# Needs redis-cli and redis-benchmark 7 or newer, and a current Python with venv. Installs the
# latest redis-py from PyPI in target/kv-scripts/venv.
#
# Environment: see `cluster.py --help`.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname "$0")/lib.sh"

python=$work/venv/bin/python
if [[ -z ${KV_PORTS:-} ]]; then
    need redis-cli "run \`apt-get install redis-tools\`"
    need redis-benchmark "run \`apt-get install redis-tools\`"
    [[ -x $work/venv/bin/pip ]] || python3 -m venv "$work/venv" ||
        fail "cannot create a virtual environment; run \`apt-get install python3-venv\`"
    "$python" -m pip install --quiet --disable-pip-version-check --upgrade redis
    redis-cli --version
    "$python" -c 'import redis; print("redis-py", redis.__version__)'
    # `exec`, so that a signal reaches the process that owns the servers.
    JRAFT_KV_SHARDS=${JRAFT_KV_SHARDS:-8} exec "$scripts/cluster.py" --password "" --password secret "$0"
fi

read -r first second third <<<"$KV_PORTS"
login=()
[[ -z $KV_PASSWORD ]] || login=(-a "$KV_PASSWORD")

# cli PORT ARGUMENT...
cli() {
    redis-cli --no-auth-warning ${login[@]+"${login[@]}"} -p "$@" 2>&1
}

# scan PATTERN: lists the matching keys of all processes.
scan() {
    for port in $KV_PORTS; do
        cli "$port" --scan --pattern "$1"
    done
}

# expect DESCRIPTION PATTERN ACTUAL
expect() {
    # shellcheck disable=SC2053 # The pattern is a glob.
    [[ $3 == $2 ]] || fail "$1: expected \`$2\`, got \`$3\`"
    echo "ok: $1"
}

check_cli() {
    expect "redis-cli SET" OK "$(cli "$first" set greeting hello)"
    expect "redis-cli GET on another process" hello "$(cli "$second" get greeting)"
    expect "redis-cli with commands on stdin" $'1\n2' "$(cli "$third" <<<$'incr n\nincr n')"
    expect "redis-cli -c" $'OK\nb' "$(cli "$first" -c <<<$'set a b\nget a')"
    expect "redis-cli -3 gets a map" '*"proto" => (integer) 3*' "$(cli "$first" -3 --no-raw hello)"
    expect "redis-cli -3 gets a null" "(nil)" "$(cli "$first" -3 --no-raw get missing)"
    expect "redis-cli with keys in two slots" "CROSSSLOT*" "$(cli "$first" mget a greeting)"
    expect "redis-cli with a list command" "ERR unknown command*" "$(cli "$first" lpush list a)"
    expect "redis-cli --pipe" "*errors: 0, replies: 5000" \
        "$(seq 5000 | awk '{ printf "SET piped:%d %d\r\n", $1, $1 }' | cli "$first" --pipe)"
    expect "redis-cli --scan" "" \
        "$(diff <(seq -f piped:%g 5000 | sort) <(scan 'piped:*' | sort) | head)"
    [[ -n $KV_PASSWORD ]] || return 0
    expect "redis-cli without the password" "NOAUTH*" "$(redis-cli -p "$first" get a 2>&1)"
    expect "redis-cli with a wrong password" "*WRONGPASS*" "$(redis-cli -p "$first" -a x get a 2>&1)"
}

# Runs redis-benchmark with the given arguments. It exits with an error at the first error reply.
check_benchmark() {
    local name="redis-benchmark${1:+ $*}" requests=1600 output
    cli "$first" flushall >/dev/null
    output=$(redis-benchmark ${login[@]+"${login[@]}"} -p "$first" -c 20 -n $requests --csv \
        -t ping,set,get,incr,mset "$@" 2>&1) || fail "$name: $output"
    [[ $output != *WARN* && $output != *ERR* ]] || fail "$name: $output"
    expect "$name runs all tests" "test PING_INLINE PING_MBULK SET GET INCR MSET (10 keys)" \
        "$(sed -n 's/^"\([^"]*\)".*/\1/p' <<<"$output" | paste -s -d ' ' -)"
    expect "$name increments once per request" $requests "$(scan 'counter:*' |
        sed 's/.*/get "&"/' | cli "$second" | awk '{ sum += $1 } END { print sum }')"
}

check_cli
check_benchmark
check_benchmark -P 16
check_benchmark --cluster
# Last, because it kills a process.
"$python" "$scripts/redis_py.py" --verbose
