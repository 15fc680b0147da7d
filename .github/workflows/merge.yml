# The quick checks and the long tests, for every change that enters the merge queue or `main`.
name: Merge

on:
  merge_group:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

jobs:
  quick:
    uses: ./.github/workflows/pull-request.yml

  long:
    strategy:
      fail-fast: false
      matrix:
        stage: [model, sim, shuttle, process, upgrade, slow, fuzz, package]
    uses: ./.github/workflows/stage.yml
    with:
      stage: ${{ matrix.stage }}
      # Enough to keep the fuzz targets compiling and to replay their corpus.
      fuzz-seconds: 10
