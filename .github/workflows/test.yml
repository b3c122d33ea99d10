name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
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
      - run: sudo apt-get update && sudo apt-get install -y clang libcmocka-dev redis-server
      - run: .ci/run
