# SPDX-License-Identifier: Apache-2.0
#
# Runs the sessions in noxfile.py. The slower tests, and those that need external tools, are left to .ci/run.
name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  nox:
    name: ${{ matrix.session }}-${{ matrix.python }} on ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
        python: ["3.15"]
        session: [core, full]
        exclude:
          - {os: macos-latest, session: full}
          - {os: windows-latest, session: full}
    env:
      HELIOGRAPH_TEST_TIMEOUT: "120"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install --constraint constraints.txt nox
      - run: python -m nox --session "${{ matrix.session }}-${{ matrix.python }}"
