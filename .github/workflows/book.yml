# Publishes the book. Select "GitHub Actions" as the source of Pages in the repository's settings first.
name: Book

on:
  workflow_dispatch:

permissions:
  contents: read

concurrency: pages

jobs:
  build:
    uses: ./.github/workflows/stage.yml
    with:
      stage: book

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4
