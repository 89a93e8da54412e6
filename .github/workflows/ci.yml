name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.13"]
    # .ci/run installs its system packages from Debian.
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --init --shm-size=4g
    steps:
      - uses: actions/checkout@v5
      - run: bash .ci/run
