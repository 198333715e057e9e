name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write  # for the draft of the release

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build the servers' packages
        run: PYTHON=$(./dev python) ./dev package --arch amd64 --arch arm64
      - name: Build the client's wheel
        run: .venv/bin/python -m pip wheel --no-deps --no-build-isolation --wheel-dir dist .
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        working-directory: dist
        run: |
          sha256sum -- *.deb *.whl > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes -- *.deb *.whl SHA256SUMS
