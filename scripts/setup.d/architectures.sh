# shellcheck shell=bash
# The names of the two architectures: Debian's, such as amd64, and Rust's, such as x86_64-unknown-linux-gnu.

# architecture [NAME]: prints Debian's name for it, or for that of this machine.
architecture() {
    case ${1:-$(uname -m)} in
    amd64 | x86_64) echo amd64 ;;
    arm64 | aarch64) echo arm64 ;;
    *) printf 'error: Overlay has no packages for %s\nhint: use ARCH=amd64 or ARCH=arm64\n' "${1:-$(uname -m)}" >&2 && return 1 ;;
    esac
}

processor() { if [ "$1" = amd64 ]; then echo x86_64; else echo aarch64; fi; }

rust_target() { echo "$(processor "$1")-unknown-linux-gnu"; }
