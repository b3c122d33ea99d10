name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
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
            3.14t
            3.15
            3.12
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: |
          sudo apt-get update
          sudo apt-get install -y clang gcc-mingw-w64-x86-64-win32 libcmocka-dev nutcracker redis-server spin
      - run: .ci/run ${{ github.event_name == 'push' && '--full' || '' }}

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
