# Functions for the scripts that measure this library, or compare it with SOFAJRaft: what must be installed, the two builds, results.
# To be sourced from the root of the repository.

target=${CARGO_TARGET_DIR:-$PWD/target}
programs=$target/release
java_home_of() { echo "$target/interop/sofa-jraft-$1"; } # VERSION: where its process was built

say() { printf '%s  %s\n' "$(date +%T)" "$*" >&2; }
help_of() { sed -n '/^#!/d; /^#/!q; s/^# \{0,1\}//p' "$1"; } # the comment that a script begins with
need() { # COMMAND WHAT PACKAGE
  command -v "$1" >/dev/null && return
  echo "not tested: this needs $2, and there is no \`$1\`; on Debian: apt-get install $3" >&2
  exit 2
}
need_java() {
  need javac "a JDK, 11 or newer" default-jdk-headless
  need mvn Maven maven
}

new_folder() { # NAME: for logs and data; not in /tmp, which often is memory, where a sync costs nothing
  mkdir -p "$target/interop" && mktemp -d "$target/interop/$1.XXXXXX"
}

stop() { # [-SIGNAL]: ends the processes in `pids`, and removes their folder `data`
  [ ${#pids[@]} = 0 ] || { kill "$@" "${pids[@]}"; wait "${pids[@]}"; } 2>/dev/null
  pids=()
  rm -rf "$data"
}

# Numbers of lines of JSON.
field() { grep -o "\"$1\":[0-9.]*" | cut -d: -f2; } # NAME: of each line
median() { sort -n | awk '{v[NR] = $1} END {print v[int((NR + 1) / 2)]}'; }
of() { printf '%s\n' "${@:2}" | field "$1" | median; } # NAME LINE ...: the median

build_ours() { # [--with-tools]
  need cargo "Rust, see README.md" rustup
  say "building this library (cargo build --release)"
  cargo build --release --package jraft-example --package jraft-bench --bins || exit 2
  # By a command of its own: built together, our programs would get the features that only tests need.
  [ $# = 0 ] || cargo build --release --package jraft-tests --bin who-leads --bin move-leader || exit 2
}
maven() { # FOLDER OUTPUT [ARGUMENT ...]: builds the project into OUTPUT, unless it is there and newer than its sources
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
# With TLS=1, all processes and tools show a certificate. What ours are told is in `certificates`, what Java is told in `java_certificates`.
certificates=() java_certificates=()
make_certificates() { # FOLDER
  need openssl "OpenSSL 3" openssl
  local at=$1 side new="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 9"
  (
    set -e
    openssl req -x509 $new -subj /CN=authority -keyout "$at/ca.key" -out "$at/ca.pem"
    openssl req -x509 -CA "$at/ca.pem" -CAkey "$at/ca.key" $new -subj /CN=member -addext basicConstraints=critical,CA:FALSE \
      -addext subjectAltName=IP:127.0.0.1 -keyout "$at/own.key" -out "$at/own.pem"
    openssl pkcs12 -export -in "$at/own.pem" -inkey "$at/own.key" -certfile "$at/ca.pem" -name member -passout pass:secret -out "$at/own.p12"
    # Only so the authority is trusted, and not merely shown.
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

run_sofa() { # VERSION HEAP ARGUMENT ...: becomes a process of SOFAJRaft, which takes the arguments of jraft-bench
  local built; built=$(java_home_of "$1")
  # 1.3.14 reads fields of the JDK that newer JDKs close off.
  exec java "-Xmx$2" "${java_certificates[@]}" --add-opens java.base/java.lang=ALL-UNNAMED --add-opens java.base/java.util=ALL-UNNAMED \
    -cp "$built/classes:$built/lib/*" "${main_class:-jraft.bench.BenchNode}" "${@:3}"
}
