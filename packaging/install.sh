#!/bin/sh
# Installs overlayctl of one release on Linux or macOS. `overlayctl cluster create` then sets up the servers.
#
# usage: sh install.sh [DIRECTORY]      the default is /usr/local/bin, with sudo if that is needed
#
# OVERLAY_MIRROR names a copy of the release's files.
set -eu

# packaging/release writes the address of the release's files here.
RELEASE_URL=

die() {
    printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
    exit 1
}

# Prints the name of the release's file for this machine.
file_name() {
    case $(uname -s) in
    Linux) system=linux ;;
    Darwin) system=macos ;;
    *) die "overlayctl does not run on $(uname -s)" "use Linux or macOS; on Windows, use WSL" ;;
    esac
    case $(uname -m) in
    x86_64 | amd64) architecture=amd64 ;;
    aarch64 | arm64) architecture=arm64 ;;
    *) die "the release has no overlayctl for $(uname -m)" "in Overlay's sources, run: cargo install --locked --path ." ;;
    esac
    echo "overlayctl_${system}_$architecture.tar.gz"
}

fetch() {
    # The digests are only as trustworthy as their way here.
    case $url in https:*) redirects='=https' ;; *) redirects='=http,https' ;; esac
    curl --fail --silent --show-error --location --globoff --proto-redir "$redirects" --connect-timeout 30 \
        --speed-limit 1 --speed-time 30 --output "$work/$1" --url "$url/$1" ||
        die "cannot fetch $url/$1" "check that this machine can fetch that address, or set OVERLAY_MIRROR to a copy of the release's files"
}

digest() { if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi | cut -d' ' -f1; }

# All work is in a function, so that a script whose download was cut off does nothing.
main() {
    directory=${1:-/usr/local/bin}
    case $#:$directory in [01]:[!-]*) ;; *) die "unknown arguments: $*" "name one directory, or none for /usr/local/bin" ;; esac
    url=${OVERLAY_MIRROR:-$RELEASE_URL}
    url=${url%/}
    [ -n "$url" ] || die "this install.sh belongs to no release" "take the one from a release's page; in a clone, run: make package"
    command -v curl >/dev/null || die "the program curl is missing" "install the package curl, and run this again"
    name=$(file_name)
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM

    echo "fetching $url/$name"
    fetch SHA256SUMS
    fetch "$name"
    grep -qxF "$(digest <"$work/$name")  $name" "$work/SHA256SUMS" ||
        die "$url/$name does not have the digest that SHA256SUMS lists" \
            "run this again; if the error stays, set OVERLAY_MIRROR to another copy of the release's files"
    tar -xzf "$work/$name" -C "$work" overlayctl

    sudo=
    { mkdir -p "$directory" 2>/dev/null && [ -w "$directory" ]; } || sudo=sudo
    { $sudo mkdir -p "$directory" && $sudo install -m 755 "$work/overlayctl" "$directory/overlayctl"; } ||
        die "cannot write to $directory" "name a directory of your own: sh install.sh ~/.local/bin"
    version=$("$directory/overlayctl" --version) ||
        die "$directory/overlayctl does not run" "name a directory in which programs may run"
    echo "Installed $version in $directory."
    found=$(command -v overlayctl) || found=
    cmp -s "$found" "$directory/overlayctl" ||
        printf 'warning: your shell finds %s\nhint: put %s first in PATH\n' "${found:-no overlayctl}" "$directory" >&2
}

main "$@"
