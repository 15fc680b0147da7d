# Runs every check on a tagged commit, and then publishes it. See "Releasing" in CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Check the version, the changelog and the repository URL
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -F "## ${GITHUB_REF_NAME#v} - " CHANGELOG.md
          grep '^repository = ' Cargo.toml

  merge:
    needs: tag
    uses: ./.github/workflows/merge.yml

  nightly:
    needs: tag
    uses: ./.github/workflows/nightly.yml

  publish:
    needs: [merge, nightly]
    runs-on: ubuntu-24.04
    environment: crates-io
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      # The stage `package` has verified the crates. Here, build scripts could read the token.
      - run: cargo publish --locked --workspace --no-verify
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
