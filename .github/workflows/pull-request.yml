# The quick checks, for every change.
name: Pull request

on:
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: quick-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        stage:
          - fmt
          - clippy
          - doc
          - test
          - corpus
          - quick-start
          - book
          - tutorial
          - features
          - msrv
          - deny
          - promtool
          - actionlint
          - public-api
          - semver
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}

  # Only compiles. The tests need Linux.
  macos:
    uses: ./.github/workflows/stage.yml
    with:
      stage: msrv
      os: macos-15
