name: Storm
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  storm:
    runs-on: ubuntu-24.04
    strategy:
      fail-fast: false
      matrix:
        # Each job draws seeds of its own.
        job: [1, 2, 3, 4]
    # The labs are made of Debian's packages.
    container:
      image: rust:1.95.0-trixie
      options: --privileged --cgroupns host --init --volume /lib/modules:/lib/modules:ro --volume /tmp:/tmp
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          # Some clusters have a node of the last release.
          fetch-depth: 0
      - run: git config --system --add safe.directory "$PWD"
      - run: make storm STEPS=1250
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: storm-${{ matrix.job }}
          path: |
            target/storm
            target/lab-evidence
