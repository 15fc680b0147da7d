# Helpers for the benchmark and interoperability scripts: prerequisite checks, the Rust and Java
# builds, and result parsing. Source this file from the repository root.

target=${CARGO_TARGET_DIR:-$PWD/target}
programs=$target/release
java_home_of() { echo "$target/interop/sofa-jraft-$1"; } # VERSION: prints its build directory

say() { printf '%s  %s\n' "$(date +%T)" "$*" >&2; }
help_of() { sed -n '/^#!/d; /^#/!q; s/^# \{0,1\}//p' "$1"; } # prints a script's header comment
need() { # COMMAND DESCRIPTION PACKAGE
  command -v "$1" >/dev/null && return
  echo "not tested: this needs $2, and there is no \`$1\`; on Debian: apt-get install $3" >&2
  exit 2
}
need_java() {
  need javac "a JDK, 11 or newer" default-jdk-headless
  need mvn Maven maven
}

new_folder() { # NAME: creates a data directory; avoids /tmp, which may be a tmpfs with free fsyncs
  mkdir -p "$target/interop" && mktemp -d "$target/interop/$1.XXXXXX"
}

stop() { # [-SIGNAL]: stops the processes in `pids`, and removes the directory `data`
  [ ${#pids[@]} = 0 ] || { kill "$@" "${pids[@]}"; wait "${pids[@]}"; } 2>/dev/null
  pids=()
  rm -rf "$data"
}

# Extract numeric fields from JSON lines.
field() { grep -o "\"$1\":[0-9.]*" | cut -d: -f2; } # NAME: prints its value in each line
median() { sort -n | awk '{v[NR] = $1} END {print v[int((NR + 1) / 2)]}'; }
of() { printf '%s\n' "${@:2}" | field "$1" | median; } # NAME LINE...: prints the median

build_ours() { # [--with-tools]
  need cargo "Rust, see README.md" rustup
  say "building this library (cargo build --release)"
  cargo build --release --package jraft-example --package jraft-bench --bins || exit 2
  # Build these separately, or feature unification would enable test-only features above.
  [ $# = 0 ] || cargo build --release --package jraft-tests --bin who-leads --bin move-leader || exit 2
}
maven() { # PROJECT OUTPUT [ARGUMENT...]: builds the project, unless OUTPUT is up to date
  local project=$1 out=$2
  shift 2
  [ -d "$out/lib" ] && [ -z "$(find "$project" -type f -newer "$out/lib")" ] && return
  rm -rf "$out" && mkdir -p "$out"
  say "building $project (the first time, Maven downloads for a minute or two)"
  mvn -B -f "$project" package -Dout="$out" "$@" >"$out/maven.log" 2>&1 && [ -d "$out/lib" ] && return
  grep -m 20 ERROR "$out/maven.log" >&2
  rm -rf "$out/lib"
  say "Maven failed; all it said is in $out/maven.log"
  exit 2
}
# With TLS=1, all processes and tools present a certificate. `certificates` holds the arguments for
# the Rust binaries, and `java_certificates` those for the JVM.
certificates=() java_certificates=()
make_certificates() { # DIR
  need openssl "OpenSSL 3" openssl
  local at=$1 side new="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 9"
  (
    set -e
    openssl req -x509 $new -subj /CN=authority -keyout "$at/ca.key" -out "$at/ca.pem"
    openssl req -x509 -CA "$at/ca.pem" -CAkey "$at/ca.key" $new -subj /CN=member -addext basicConstraints=critical,CA:FALSE \
      -addext subjectAltName=IP:127.0.0.1 -keyout "$at/own.key" -out "$at/own.pem"
    openssl pkcs12 -export -in "$at/own.pem" -inkey "$at/own.key" -certfile "$at/ca.pem" -name member -passout pass:secret -out "$at/own.p12"
    # Java trusts the CA only if it has its own entry, not just a place in the chain.
    keytool -importcert -noprompt -alias ca -file "$at/ca.pem" -keystore "$at/own.p12" -storetype PKCS12 -storepass secret
  ) >"$at/made" 2>&1 || { cat "$at/made" >&2; exit 2; }
  certificates=(--cert "$at/own.pem" --key "$at/own.key" --ca "$at/ca.pem")
  for side in server client; do
    java_certificates+=("-Dbolt.$side.ssl.enable=true" "-Dbolt.$side.ssl.keystore=$at/own.p12"
      "-Dbolt.$side.ssl.keystore.password=secret" "-Dbolt.$side.ssl.keystore.type=pkcs12")
  done
  java_certificates+=(-Dbolt.server.ssl.clientAuth=true -Dbolt.server.ssl.kmf.algorithm=SunX509 -Dbolt.client.ssl.tmf.algorithm=SunX509)
}
build_sofa() { maven tests/interop/java "$(java_home_of "$1")" -Djraft.version="$1"; } # VERSION

run_sofa() { # VERSION HEAP ARGUMENT...: execs a SOFAJRaft node with jraft-bench's arguments
  local built; built=$(java_home_of "$1")
  # 1.3.14 accesses JDK internals that newer JDKs encapsulate.
  exec java "-Xmx$2" "${java_certificates[@]}" --add-opens java.base/java.lang=ALL-UNNAMED --add-opens java.base/java.util=ALL-UNNAMED \
    -cp "$built/classes:$built/lib/*" "${main_class:-jraft.bench.BenchNode}" "${@:3}"
}
