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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Install the toolchain that rust-toolchain.toml names, and mdBook
        run: |
          rustup toolchain install
          cargo install --locked --debug mdbook@0.5.2
      - name: Build the book
        run: mdbook build docs
      - uses: actions/upload-pages-artifact@184611a949513b20f61dfa428290541c8711cfdf # v5.0.1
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
        uses: actions/deploy-pages@368f82528645a54fb793d4d04e342629a3f51346 # v5.0.1
