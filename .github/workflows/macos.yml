# Runs a cluster and the portable tests on macOS. A release does not depend on this workflow.
name: macOS

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: macos-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # The tests of the root crate need Linux, because they read /proc and use many loopback addresses.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Install the toolchain that rust-toolchain.toml names
        run: rustup toolchain install
      - name: Run a cluster, a put, a lock and two jobs
        run: cargo build --locked --profile quick && bash tests/smoke.sh target/quick/quorate
      - name: Test the cores, the log and supervision
        run: cargo test --locked --no-fail-fast -p quorate-logic -p quorate-storage -p actix-supervision
