name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # the tests build earlier releases
      - run: sudo .ci/run  # it fetches the locked Python 3.15

  macos-client:
    runs-on: macos-26
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: python -m pip install --prefer-binary --editable ".[dev]"
      - run: swarmctl --help
      - run: python -m pytest tests/unit/orchestrator/client tests/unit/orchestrator/stacks
