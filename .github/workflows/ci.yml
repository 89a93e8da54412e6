name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The Celery broker uses Celery's internals, so a release of Celery can break it without any commit here.
  schedule:
    - cron: "17 5 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    name: ${{ matrix.group }}
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        group: [tests, long, faults, browser, static, compatibility]
    # .ci/run installs its system packages from Debian, and database servers from conda-forge.
    container:
      image: python:3.15-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # tests/releases runs the last release.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run ${{ matrix.group }}

  # The README's two commands.
  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: demo
        run: python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/rota demo
      - name: tests
        run: python3 -m venv --upgrade-deps .venv && .venv/bin/pip install -e '.[all]' --group test && .venv/bin/python -m pytest -n 6
