# The start of each shell script in this directory: handles --help, and sets $scripts and $work.
# shellcheck shell=bash

fail() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

# need PROGRAM ADVICE
need() {
    command -v "$1" >/dev/null || fail "$1 is not installed; $2"
}

case ${1:-} in
    "") ;;
    -h | --help) exec sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$0" ;;
    *) fail "unknown argument \`$1\`; see --help" ;;
esac

need python3 "run \`apt-get install python3\`"
scripts=$(cd "$(dirname "$0")" && pwd)
work=$(cd "$scripts/../../.." && mkdir -p "${CARGO_TARGET_DIR:-target}/kv-scripts" &&
    cd "${CARGO_TARGET_DIR:-target}/kv-scripts" && pwd)
export work
