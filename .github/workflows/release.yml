# Publishes a tag like v1.2.3 to PyPI through trusted publishing, which needs no stored password.
# A manual run builds and tests the same files, but publishes nothing. See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env: # setup.py derives the project's URLs and the README's links on PyPI from this
  AIOREDLOCK_FILES: https://github.com/${{ github.repository }}/blob/${{ github.ref_name }}

jobs:
  source:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.13"
      - name: Check that the tag matches the version
        if: github.ref_type == 'tag'
        run: grep -x "__version__ = \"${GITHUB_REF_NAME#v}\"" aioredlock_c/__init__.py
      - run: make sdist
      - run: python -m pip install twine && python -m twine check --strict dist/*
      - uses: actions/upload-artifact@v7
        with:
          name: source
          path: dist/*.tar.gz

  wheels:
    needs: source
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    strategy:
      fail-fast: false # one run shows every platform that fails
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel, windows-2025]
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: source
      - uses: actions/setup-python@v7
        with:
          python-version: "3.13"
      - run: python -m pip install cibuildwheel==4.4.0 && python -m cibuildwheel ./*.tar.gz
        shell: bash # PowerShell does not expand the pattern
      - uses: actions/upload-artifact@v7
        with:
          name: wheels-${{ matrix.system }}
          path: wheelhouse/*.whl

  publish:
    if: github.event_name == 'push'
    needs: wheels
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1
