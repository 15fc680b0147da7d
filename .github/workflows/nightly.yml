# The checks that take too long for a merge, or that look for new failures with random input.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix:
        # `deny` is repeated here because advisories appear without a change to this repository.
        stage:
          [seeds, mutants, interop, interop-tls, interop-grpc, seata, faults, clocks, corruption, transfers,
           pages, reads, archive, low-memory, sqlite-versions, valgrind, connection-flood, request-flood, protocol-flood,
           kv, kv-faults, kv-libraries, soak, chart, page, fuzz,
           coverage, deny]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
      timeout-minutes: 240
