name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  # New advisories and new releases of Rust can break the checks without a commit.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: 0

jobs:
  test:
    name: Linux
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      # The version is fixed, because `.ci/run` fails on the warnings of a newer Clippy.
      - run: |
          rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
          rustup default 1.95
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - run: .ci/run

  msrv:
    name: Rust 1.85
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install 1.85 --profile minimal
      - run: cargo +1.85 check --locked --features cli,page,tls,quic,entities,postgres,kubernetes,testkit

  platforms:
    name: ${{ matrix.os }}
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    env:
      # The cryptography library otherwise needs the NASM assembler on Windows.
      AWS_LC_SYS_PREBUILT_NASM: 1
    steps:
      # Tests compare files byte by byte.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
      - run: rustup update stable && rustup default stable
      - name: Build the library and the command with all features
        run: cargo build --locked --package tellwire --all-features
      - name: Test the protocol
        run: cargo test --locked --package tellwire-proto
      - name: Run two nodes over TCP
        run: cargo run --locked --example hello

  docs:
    name: docs.rs
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      RUSTDOCFLAGS: --cfg docsrs -D warnings
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install nightly --profile minimal
      - run: cargo +nightly doc --locked --no-deps --all-features --package tellwire --package tellwire-proto

  deny:
    name: cargo deny
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: cargo deny --workspace check
      - name: Check the dependencies of the wheel
        working-directory: python
        run: cp ../deny.toml . && cargo deny check

  semver:
    name: cargo semver-checks
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      # The baseline is the previous release tag. Without such a tag, there is nothing to compare.
      - id: baseline
        run: echo "tag=$(git describe --tags --abbrev=0 --match 'v*' HEAD^ || true)" >>"$GITHUB_OUTPUT"
      - if: steps.baseline.outputs.tag != ''
        uses: taiki-e/install-action@v2
        with:
          tool: cargo-semver-checks
      - if: steps.baseline.outputs.tag != ''
        env:
          BASELINE: ${{ steps.baseline.outputs.tag }}
        run: |
          rustup update stable && rustup default stable
          cargo semver-checks --workspace --all-features --baseline-rev "$BASELINE"
