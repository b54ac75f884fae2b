# Builds the files of a release as the artifact `dist`. A person uploads them; see CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v*"]
  pull_request:
    paths: [.ci/release, .github/workflows/release.yml, python/Cargo.*, python/pyproject.toml]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  packages:
    name: Crates and sdist
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      # The version is fixed, because `.ci/release` fails on the warnings of a newer compiler.
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: .ci/release
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: ls "target/publish/dist/tellwire-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: dist-source
          path: target/publish/dist/*.tar.gz
          if-no-files-found: error

  # The extension uses Python's stable ABI, so one wheel per platform serves every Python version.
  wheels:
    name: Wheel on ${{ matrix.os }}
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.10"
      - uses: PyO3/maturin-action@v1
        with:
          args: --release --locked --manifest-path python/Cargo.toml --out dist
          manylinux: "2_28"
      - name: Run the README's program from the wheel
        run: |
          python -m pip install dist/*.whl
          awk '/^```python/ { inside = 1; next } inside && /^```/ { exit } inside' python/README.md >hello.py
          python -I hello.py | grep -x 'Hello, Ada!'
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.os }}
          path: dist/*.whl
          if-no-files-found: error

  collect:
    name: Collect the files
    needs: [packages, wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/upload-artifact/merge@v4
        with:
          name: dist
          pattern: dist-*
          delete-merged: true
