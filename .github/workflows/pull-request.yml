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
          - python
          - clippy
          - doc
          - test
          - releases
          - corpus
          - quick-start
          - book
          - tutorial
          - features
          - msrv
          - cross-check
          - deny
          - promtool
          - actionlint
          - public-api
          - semver
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}

  # The commands of the README, on the systems that are supported for development.
  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
    uses: ./.github/workflows/stage.yml
    with:
      stage: quick-start
      os: ${{ matrix.os }}
