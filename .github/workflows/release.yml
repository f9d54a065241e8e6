name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  TAG: ${{ github.ref_name }}
jobs:
  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v5
      - run: make release
      - uses: actions/upload-artifact@v4
        with: {name: macos, path: target/release-page}
  linux:
    needs: macos
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {name: macos, path: target/release-page}
      - run: make release
      - run: gh release create "$TAG" --verify-tag --notes "CHANGELOG.md says what is new." target/release-page/*
        env:
          GH_TOKEN: ${{ github.token }}
