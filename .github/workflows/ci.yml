name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  ci:
    runs-on: ubuntu-24.04
    # The labs and the virtual machines are made of Debian's packages.
    container:
      image: rust:1.95.0-trixie
      options: --privileged --cgroupns host --init --volume /lib/modules:/lib/modules:ro --volume /tmp:/tmp
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          # Tests compare with the last release.
          fetch-depth: 0
      - run: git config --system --add safe.directory "$PWD"
      - run: .ci/run
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - run: cargo install --locked cargo-audit
      - run: cargo audit
