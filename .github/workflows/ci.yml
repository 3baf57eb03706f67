# Runs the checks that every change must pass.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          # The releases are built from the history.
          fetch-depth: 0
      - name: Install the toolchain that rust-toolchain.toml names
        run: rustup toolchain install
      - name: Run all checks, as root because tests create namespaces
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
