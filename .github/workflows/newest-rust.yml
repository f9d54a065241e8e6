name: Newest Rust
on:
  schedule:
    - cron: "41 3 * * 1"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  programs:
    runs-on: ubuntu-24.04
    container:
      image: rust:trixie
      options: --privileged --cgroupns host --init --volume /lib/modules:/lib/modules:ro --volume /tmp:/tmp
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: git config --system --add safe.directory "$PWD"
      - run: make test ONLY=golden_
      - run: scripts/kernels load
      # The set-up takes an older compiler for the BPF programs if it does not know this one's LLVM.
      - name: The BPF programs were built with this Rust
        run: test "$("$CARGO_HOME/overlay-bpf/run" rustc -V)" = "$(rustc -V)"
