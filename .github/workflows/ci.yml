# Runs the default steps of .ci/run for each change, and all its steps once a week.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:
    inputs:
      steps:
        description: The steps to run, each in its own job; `.ci/run --help` lists them
        default: all
  workflow_call:
    inputs:
      steps:
        type: string
        required: true

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # All steps together would exceed the time limit of a job. The names come from .ci/run, so a new step gets a job.
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: List the steps
        id: list
        shell: bash
        env:
          STEPS: ${{ inputs.steps || (github.event_name == 'schedule' && 'all') || 'default' }}
        run: |
          if [[ " $STEPS " == *" all "* ]]; then STEPS="default $(.ci/run --requested)"; fi
          list=$(jq --null-input --compact-output '[env.STEPS | scan("[^[:space:]]+")]')
          echo "steps=$list" >>"$GITHUB_OUTPUT"

  check:
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.plan.outputs.steps) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # Debian 12 has the versions of Python, etcd and Chromium that the checks expect.
      image: rust:1.100-bookworm
      # Tests create namespaces, and expect that orphans are reaped.
      options: --privileged --init
      # The layers of images cannot be on the overlay of this container.
      volumes: [/var/lib/docker]
    env:
      CARGO_INCREMENTAL: "0"
      STEP: ${{ matrix.step }}
      CACHED: |
        /usr/local/cargo/registry
        target/debug
        target/releases/*/quick
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # The releases are built from the history.
          fetch-depth: 0
      - name: Trust the checkout, which belongs to the user outside the container
        run: git config --global --add safe.directory '*'
      - name: Install the toolchain that rust-toolchain.toml names
        run: rustup toolchain install
      - name: Install micromamba, which brings cargo-deny, the S3 servers, Kubernetes and PostgreSQL
        uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
          generate-run-shell: false
      - name: Restore the dependencies and the program of the last release
        id: cache
        uses: actions/cache/restore@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          key: default-${{ hashFiles('rust-toolchain.toml', 'Cargo.*', 'crates/*/Cargo.toml', 'tests/releases/*/release.json') }}
          path: ${{ env.CACHED }}
      - name: Start a Docker engine, which sees the files and networks of this container
        if: matrix.step == 'containers' || matrix.step == 'systemd'
        run: |
          apt-get update -qq && apt-get install -qq docker.io
          # A control group with processes cannot pass its limits on.
          mkdir /sys/fs/cgroup/job
          xargs -rn1 </sys/fs/cgroup/cgroup.procs >/sys/fs/cgroup/job/cgroup.procs || true
          echo '+cpu +memory +pids' >/sys/fs/cgroup/cgroup.subtree_control
          export DOCKER_HOST=unix:///run/inner-docker.sock
          echo "DOCKER_HOST=$DOCKER_HOST" >>"$GITHUB_ENV"
          nohup dockerd --host "$DOCKER_HOST" >/var/log/dockerd.log 2>&1 &
          timeout 60 sh -c 'until docker info; do sleep 1; done'
      - name: Run the checks
        run: .ci/run "$STEP"
      - name: Keep the crates of the workspace out of the cache, because each run compiles them again
        id: clean
        # A single step would leave a partial cache for the others.
        if: matrix.step == 'default' && steps.cache.outputs.cache-hit != 'true'
        run: cargo clean --workspace
      - name: Save the cache
        if: steps.clean.outcome == 'success'
        uses: actions/cache/save@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          key: ${{ steps.cache.outputs.cache-primary-key }}
          path: ${{ env.CACHED }}
