name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1" # every Monday
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # A pull request gets the default stages, a push the full run, and a weekly or manual run the long stages.
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 90 || 240 }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # tests build earlier releases from the history
      - uses: actions/setup-python@v7
        with:
          python-version: | # the last one runs the whole suite
            3.10
            3.11
            3.13
            3.14
            3.15
            3.12
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: |
          sudo apt-get update
          sudo apt-get install -y clang gcc-mingw-w64-x86-64-win32 libcmocka-dev nutcracker redis-server spin
      - run: .ci/run
        if: github.event_name == 'pull_request'
      - run: .ci/run --full
        if: github.event_name == 'push'
      - run: .ci/run --long
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'

  # The main suite assumes Linux. These two jobs build the package with the system's compiler and run tests/platforms.
  macos:
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, macos-15-intel]
        python: ["3.11", "3.14"] # the server's wheel needs 3.11
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install . --requirement requirements/smoke.txt --requirement requirements/demo.txt
      - run: python tests/platforms/across.py

  windows:
    runs-on: windows-2025
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        python: ["3.10", "3.14"]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install . --requirement requirements/smoke.txt
      - name: Run the tests that need no server, since Redis and Valkey have no Windows build
        run: python -m pytest test_standalone.py
        working-directory: tests/platforms # at the root, the clone would shadow the installed package
