# Installs the tools that one stage of `.ci/run` needs, and runs it. Called by the other workflows.
name: Stage

on:
  workflow_call:
    inputs:
      stage:
        description: A stage that `.ci/run --help` lists.
        type: string
        required: true
      os:
        type: string
        default: ubuntu-24.04
      timeout-minutes:
        type: number
        default: 45
      fuzz-seconds:
        description: How long the `fuzz` stage runs each target.
        type: number
        default: 600

permissions:
  contents: read

defaults:
  run:
    # On Windows, this is the bash of Git.
    shell: bash

env:
  CARGO_TERM_COLOR: always
  # Pinned, so that a Rust release with new lints does not fail unrelated changes.
  RUSTUP_TOOLCHAIN: "1.100"
  JRAFT_FUZZ_SECONDS: ${{ inputs.fuzz-seconds }}
  JRAFT_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.sha }}
  STAGE: ${{ inputs.stage }}

jobs:
  run:
    runs-on: ${{ inputs.os }}
    timeout-minutes: ${{ inputs.timeout-minutes }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # These stages compare the commit with earlier ones.
          fetch-depth: ${{ contains(fromJSON('["chart", "releases", "semver", "upgrade"]'), inputs.stage) && '0' || '1' }}

      - name: Install toolchains and system packages
        id: tools
        run: |
          toolchain() { rustup toolchain install --no-self-update --profile minimal "$@"; }
          packages() { sudo apt-get update && sudo apt-get install --yes "$@"; }
          crate() { echo "crate=$1" >>"$GITHUB_OUTPUT"; }
          conda_packages() {
            "$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/conda" \
              --override-channels --channel conda-forge "$@"
            echo "$RUNNER_TEMP/conda/bin" >>"$GITHUB_PATH"
          }
          toolchain "$RUSTUP_TOOLCHAIN" --component clippy,rustfmt,llvm-tools
          case $STAGE in
            actionlint)
              GOBIN=~/.cargo/bin go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12 ;;
            archive) conda_packages micromamba ;;
            book) conda_packages mdbook=0.5 mdbook-mermaid=0.17 lychee ;;
            chart)
              conda_packages kubernetes-helm=4.2 kubernetes-server=1.34 kubernetes-client=1.34 etcd ;;
            clocks) packages libfaketime ;;
            coverage) crate cargo-llvm-cov ;;
            deny) crate cargo-deny ;;
            valgrind) packages valgrind ;;
            faults) packages btrfs-progs e2fsprogs iproute2 iputils-ping nftables util-linux xfsprogs ;;
            features) crate cargo-hack ;;
            fuzz) crate cargo-fuzz ;;
            kv) packages debian-archive-keyring dpkg-dev python3-venv redis-tools tcl8.6 ;;
            kv-libraries) packages python3-venv ;;
            msrv) toolchain "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)" ;;
            promtool) packages prometheus ;;
            public-api) crate cargo-public-api@0.52.0 ;;
            seata)
              packages iproute2 util-linux
              # Ubuntu otherwise denies unprivileged users the use of their own network namespace.
              sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 ;;
            semver) crate cargo-semver-checks ;;
            soak) packages iproute2 nftables python3-matplotlib ;;
            transfers) packages e2fsprogs iproute2 ;;
          esac

      - if: steps.tools.outputs.crate
        uses: taiki-e/install-action@v2
        with:
          tool: ${{ steps.tools.outputs.crate }}

      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version

      - if: startsWith(inputs.stage, 'interop') || inputs.stage == 'seata' || inputs.stage == 'kv-libraries'
        uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
          cache: maven

      - if: inputs.stage == 'kv-libraries'
        uses: actions/setup-node@v5
        with:
          node-version: "26"

      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ inputs.stage }}
          save-if: ${{ github.ref == 'refs/heads/main' }}

      - name: Restore the fuzz corpus
        if: inputs.stage == 'fuzz'
        uses: actions/cache@v4
        with:
          path: tests/fuzz/corpus
          key: fuzz-corpus-${{ github.run_id }}
          restore-keys: fuzz-corpus-

      - name: Run ${{ inputs.stage }}
        run: .ci/run "$STAGE"

      - if: inputs.stage == 'book'
        uses: actions/upload-pages-artifact@v4
        with:
          path: target/book

      - name: Upload reports and failing inputs
        if: failure() || inputs.stage == 'coverage' || inputs.stage == 'soak'
        uses: actions/upload-artifact@v4
        with:
          name: ${{ inputs.stage }}-${{ inputs.os }}
          if-no-files-found: ignore
          path: |
            target/chart/*/*.log
            target/coverage
            target/all
            target/faults
            target/interop/*/*.out
            target/interop/*/*.err
            target/interop/*/*.stacks
            target/interop/seata-run.*/*/out
            target/interop/seata-run.*/client
            target/kv-scripts/*.log
            target/page
            target/kv-scripts/soak.*
            target/sim
            tests/fuzz/artifacts
