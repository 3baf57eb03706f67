# Publishes the manual with GitHub Pages. Start it by hand, after choosing "GitHub Actions" as the source in the
# repository's settings for Pages. The CI workflow checks the book with each change.
name: Book

on:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: book

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - name: Install the toolchain that rust-toolchain.toml names, and mdBook
        run: |
          rustup toolchain install
          cargo install --locked --debug mdbook@0.5.2
      - name: Build the book
        run: mdbook build docs
      - uses: actions/upload-pages-artifact@56afc609e74202658d3ffba0e8f6dda462b719fa # v3.0.1
        with:
          path: target/book

  # The only job that may write. It runs no code of the project or of its dependencies.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - id: pages
        uses: actions/deploy-pages@d6db90164ac5ed86f2b6aed7e0febac5b3c0c03e # v4.0.5
