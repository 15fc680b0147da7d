# Helpers for the benchmark and interoperability scripts: prerequisite checks, the Rust and Java
# builds, and result parsing. Source this file from the repository root.
#
# In the comment on each function, the words in capitals are its arguments.

target=${CARGO_TARGET_DIR:-$PWD/target}
programs=$target/release
# With GRPC=1, the Java processes are built with gRPC, and the Rust binaries need `protocol_args`.
protocol=bolt protocol_args=() maven_profiles=()
[ "${GRPC:-0}" != 1 ] || protocol=grpc protocol_args=(--grpc) maven_profiles=(-Pgrpc)
sofa_build_dir() { echo "$target/interop/sofa-jraft-$1-$protocol"; } # VERSION: prints its build directory

log() { printf '%s  %s\n' "$(date +%T)" "$*" >&2; }
print_help() { sed -n '/^#!/d; /^#/!q; s/^# \{0,1\}//p' "$1"; } # prints a script's header comment
require() { # COMMAND DESCRIPTION PACKAGE
  command -v "$1" >/dev/null && return
  echo "not tested: requires $2, but \`$1\` is missing; on Debian: apt-get install $3" >&2
  exit 2
}
require_java() {
  require javac "a JDK, 25 or newer" openjdk-25-jdk-headless
  require mvn Maven maven
}

# Data directories are not in /tmp, which may be a tmpfs, where fsync does nothing.
new_dir() { # NAME: creates a data directory and prints its path
  mkdir -p "$target/interop" && mktemp -d "$target/interop/$1.XXXXXX"
}

stop() { # [-SIGNAL]: stops the processes in the array $pids, and removes the directory $data
  [ ${#pids[@]} = 0 ] || { kill "$@" "${pids[@]}"; wait "${pids[@]}"; } 2>/dev/null
  pids=()
  rm -rf "$data"
}

# These functions extract numeric fields from JSON lines.
field() { grep -o "\"$1\":[0-9.]*" | cut -d: -f2; } # NAME: prints its value in each line
median() { sort -n | awk '{v[NR] = $1} END {print v[int((NR + 1) / 2)]}'; }
median_field() { printf '%s\n' "${@:2}" | field "$1" | median; } # NAME LINE...: prints the median

# These functions print the CSV files that chart.py reads.
print_conditions() { echo "# $1 rounds, $(nproc) CPUs, $(date -I)"; } # ROUNDS: the first line
merge_csv() { # COLUMN PREFIX VALUE...: concatenates the files PREFIX.VALUE, with VALUE as a new column
  local column=$1 prefix=$2 value; shift 2
  echo "$column,$(head -1 "$prefix.$1")"
  for value in "$@"; do sed "1d; s/^/$value,/" "$prefix.$value"; done
}

build_rust() { # [--with-admin]: builds the Rust binaries, optionally with jraft-admin
  require cargo "Rust, see README.md" rustup
  log "building this library (cargo build --release)"
  cargo build --release --package jraft-example --package jraft-bench --bins --features sqlite || exit 2
  # A separate command keeps Cargo from unifying the features.
  [ $# = 0 ] || cargo build --release --package jraft-admin || exit 2
}

# A benchmark builds jraft and the other Rust libraries with one profile, and the system's allocator.
benchmark_profile=${PROFILE:-deploy}
peer_programs=$target/peers/$benchmark_profile
build_benchmark() { # builds jraft-bench and sets JRAFT_BENCH to its path, unless that is set
  [ -z "${JRAFT_BENCH:-}" ] || return 0
  require cargo "Rust, see README.md" rustup
  cargo build --profile "$benchmark_profile" --package jraft-bench --bin jraft-bench --features sqlite || exit 2
  JRAFT_BENCH=$target/$benchmark_profile/jraft-bench
}
build_peer() { # NAME: builds tests/bench/peers/NAME into $peer_programs
  cargo build --profile "$benchmark_profile" --manifest-path "tests/bench/peers/$1/Cargo.toml" \
    --target-dir "$target/peers" || exit 2
}

build_maven() { # PROJECT OUTPUT [ARGUMENT...]: builds the project, unless OUTPUT is up to date
  local project=$1 out=$2
  shift 2
  [ -d "$out/lib" ] && [ -z "$(find "$project" -type f -newer "$out/lib")" ] && return
  rm -rf "$out" && mkdir -p "$out"
  log "building $project (the first build downloads dependencies for a minute or two)"
  mvn -B -f "$project" package -Dout="$out" "$@" >"$out/maven.log" 2>&1 && [ -d "$out/lib" ] && return
  grep -m 20 ERROR "$out/maven.log" >&2
  rm -rf "$out/lib"
  log "Maven failed; see $out/maven.log"
  exit 2
}
# With TLS=1, all processes and tools present a certificate. `certificates` holds the arguments for
# the Rust binaries, and `java_certificates` those for the JVM.
certificates=() java_certificates=()
make_certificates() { # DIR: creates a CA and one certificate that all processes share
  require openssl "OpenSSL 3" openssl
  local dir=$1 side key_options="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 9"
  (
    set -e
    openssl req -x509 $key_options -subj /CN=ca -keyout "$dir/ca.key" -out "$dir/ca.pem"
    openssl req -x509 -CA "$dir/ca.pem" -CAkey "$dir/ca.key" $key_options -subj /CN=member -addext basicConstraints=critical,CA:FALSE \
      -addext subjectAltName=IP:127.0.0.1 -keyout "$dir/own.key" -out "$dir/own.pem"
    openssl pkcs12 -export -in "$dir/own.pem" -inkey "$dir/own.key" -certfile "$dir/ca.pem" -name member -passout pass:secret -out "$dir/own.p12"
    # Java trusts the CA only if the keystore has a separate entry for it, besides the chain.
    keytool -importcert -noprompt -alias ca -file "$dir/ca.pem" -keystore "$dir/own.p12" -storetype PKCS12 -storepass secret
  ) >"$dir/openssl.log" 2>&1 || { cat "$dir/openssl.log" >&2; exit 2; }
  certificates=(--cert "$dir/own.pem" --key "$dir/own.key" --ca "$dir/ca.pem")
  for side in server client; do
    java_certificates+=("-Dbolt.$side.ssl.enable=true" "-Dbolt.$side.ssl.keystore=$dir/own.p12"
      "-Dbolt.$side.ssl.keystore.password=secret" "-Dbolt.$side.ssl.keystore.type=pkcs12")
  done
  java_certificates+=(-Dbolt.server.ssl.clientAuth=true -Dbolt.server.ssl.kmf.algorithm=SunX509 -Dbolt.client.ssl.tmf.algorithm=SunX509)
}
build_sofa() { build_maven tests/interop/java "$(sofa_build_dir "$1")" -Djraft.version="$1" "${maven_profiles[@]}"; } # VERSION

run_sofa() { # VERSION HEAP ARGUMENT...: execs a SOFAJRaft node with jraft-bench's arguments
  local build_dir; build_dir=$(sofa_build_dir "$1")
  # SOFAJRaft 1.3.14 accesses JDK internals that newer JDKs encapsulate.
  exec java "-Xmx$2" "${java_certificates[@]}" --add-opens java.base/java.lang=ALL-UNNAMED --add-opens java.base/java.util=ALL-UNNAMED \
    -cp "$build_dir/classes:$build_dir/lib/*" "${main_class:-jraft.bench.BenchNode}" "${@:3}"
}
