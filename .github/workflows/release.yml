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
      # The crate's name has the version as Cargo spells it. Python shortens `-rc.1` to `rc1`.
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: ls "target/publish/package/tellwire-${GITHUB_REF_NAME#v}.crate"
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
      # This action builds the published files, so it is pinned to a commit, which cannot move.
      - uses: PyO3/maturin-action@e83996d129638aa358a18fbd1dfb82f0b0fb5d3b # v1.51.0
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
