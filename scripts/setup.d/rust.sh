# shellcheck shell=bash
# Provides Rust's compilers and tools. Nothing here needs root.

# The compilers whose BPF programs have passed the golden packets, and the versions of LLVM that bpf-linker and the programs suit.
TESTED_RUST=(1.95.0 1.96.0 1.100.0)
LLVMS=(22 23)
BPF_LINKER_VERSION=0.13.0
# ebpf/build/lib.rs looks here. `cargo install --git` has no target directory to look into.
BPF_TOOLS=${CARGO_HOME:-$HOME/.cargo}/overlay-bpf
UNOPTIMIZED=(--config profile.release.opt-level=0 --config profile.release.debug=false --config profile.release.lto=false)

need_rust() {
    local oldest own
    oldest=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$SCRIPTS/../Cargo.toml")
    own=$(rustc -V 2>/dev/null | cut -d' ' -f2) || die "Rust is missing" "install it from https://rustup.rs, and try again"
    printf '%s\n' "$oldest" "$own" | sort -CV ||
        die "Overlay needs Rust $oldest or newer, and this is $own" "rustup update, or install it from https://rustup.rs"
}

# cargo_tool NAME VERSION [OPTION…]: provides `cargo NAME`. To optimize all of a tool would take longer than it ever runs.
cargo_tool() {
    [[ $(cargo "$1" --version 2>/dev/null) != *"$2"* ]] || return 0
    say "building cargo-$1 $2, and installing it in Cargo's directory"
    cargo install --locked "cargo-$1" --version "$2" "${UNOPTIMIZED[@]}" "${@:3}"
}

# write_runner FILE SYSROOT: writes a script that runs a command with that compiler, and fails once it has been replaced.
write_runner() {
    local settings=("PATH=$BPF_TOOLS/bin:$2/bin:" "RUSTC=$2/bin/rustc" "LD_LIBRARY_PATH=$2/lib/$(uname -m)-linux-gnu")
    cat >"$1" <<END
#!/usr/bin/env bash
export ${settings[0]@Q}"\$PATH" ${settings[1]@Q} ${settings[2]@Q}
[ "\$("\$RUSTC" -V)" = '$(env "${settings[2]}" "$2/bin/rustc" -V)' ] && exec "\$@"
END
    chmod +x "$1"
}

# is_tested RUSTC…: a patch release has the same LLVM.
is_tested() { [[ " ${TESTED_RUST[*]}" = *" $("$@" -V | cut -d' ' -f2 | cut -d. -f1,2)."* ]]; }

llvm_of() { "$@" -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p'; }

has_known_llvm() { [[ " ${LLVMS[*]} " = *" $(llvm_of "$@") "* ]]; }

has_shared_llvm() { [[ $(ldd "$(rustc --print sysroot)/bin/rustc") = *libLLVM* ]]; }

has_sources() { [ -e "$1/lib/rustlib/src/rust/library/core/Cargo.toml" ]; }

try_rustup() {
    is_here rustup && say "running rustup $*" && RUST_BACKTRACE=0 rustup "$@" >&2
}

# Each of the next functions prints the sysroot of a compiler that has its library's sources, or fails.

own_rust() {
    local sysroot
    sysroot=$(rustc --print sysroot)
    { has_sources "$sysroot" || try_rustup component add rust-src; } && has_sources "$sysroot" && echo "$sysroot"
}

rustups_rust() {
    local version=${TESTED_RUST[0]}
    [[ $(rustup toolchain list 2>/dev/null) = *$version* ]] ||
        try_rustup toolchain install "$version" --no-self-update --profile minimal --component rust-src,clippy || return
    RUSTUP_TOOLCHAIN=$version own_rust
}

condas_rust() {
    local version=${TESTED_RUST[1]}
    is_here micromamba &&
        from_conda "$BPF_TOOLS/conda" --no-deps {rust,rust-src,"rust-std-$(rustc --print host-tuple)"}"=$version" &&
        echo "$BPF_TOOLS/conda"
}

debians_rust() {
    unpack_debian "$BPF_TOOLS/debian" rustc-web cargo-web rust-web-src rust-web-clippy && echo "$BPF_TOOLS/debian/usr"
}

# unpack_debian DIRECTORY PACKAGE…: also unpacks what they need and this machine lacks. To install Debian's Rust would remove
# Debian's rustup.
unpack_debian() {
    local state=$1/apt package
    is_here apt-get || return
    say "unpacking Debian's ${*:2} into $1"
    mkdir -p "$state"/{lists,archives}/partial
    awk -v RS= -v ORS='\n\n' '$2 !~ /rust|cargo/' /var/lib/dpkg/status >"$state/status"
    local apt=(apt-get -qq -o Dir::State="$state" -o Dir::State::status="$state/status" -o Dir::Cache="$state"
        -o "APT::Architectures=$(architecture),${FOREIGN:-}" -o APT::Sandbox::User=root)
    "${apt[@]}" update >&2 || true
    "${apt[@]}" install --download-only --no-install-recommends --fix-broken "${@:2}" >&2 || return
    [ -z "${FOREIGN:-}" ] || (cd "$state/archives" && "${apt[@]}" download "libstd-rust-web-dev:$FOREIGN" >&2) || return
    for package in "$state"/archives/*.deb; do dpkg-deb --extract "$package" "$1" || return; done
    rm -r "$state"
}

# Provides $BPF_TOOLS/run, under which Cargo builds BPF programs. bpf-linker uses the compiler's own LLVM.
bpf_tools() (
    local run=$BPF_TOOLS/run sysroot library
    # All clones of this user share the directory.
    mkdir -p "${BPF_TOOLS%/*}"
    exec 9<"${BPF_TOOLS%/*}"
    flock 9
    [[ $("$run" "$BPF_TOOLS/bin/bpf-linker" --version 2>/dev/null) != *$BPF_LINKER_VERSION* ]] || return 0
    local hint="get https://rustup.rs, and run: rustup toolchain install ${TESTED_RUST[0]} --component rust-src"
    rm -rf "$BPF_TOOLS"
    mkdir -p "$BPF_TOOLS/lib"
    sysroot=$({ has_known_llvm rustc && has_shared_llvm && own_rust; } || rustups_rust || condas_rust || debians_rust) ||
        die "the BPF programs need the sources of Rust's library, and neither rustup, micromamba nor apt can fetch them" "$hint"
    write_runner "$run" "$sysroot"
    has_known_llvm "$run" rustc ||
        die "the BPF programs need a compiler with one of LLVM ${LLVMS[*]}, which $("$run" rustc -V) is not" "$hint"
    is_tested "$run" rustc || say "warning: the BPF programs are tested only with Rust ${TESTED_RUST[*]}; make test tries them"
    library=$("$run" ldd "$sysroot/bin/rustc" | sed -n 's/.*libLLVM.* => \(.*\) (.*/\1/p')
    [ -n "$library" ] || die "the compiler in $sysroot has no shared LLVM, which bpf-linker needs" "$WITH_DOCKER"
    ln -s "$library" "$BPF_TOOLS/lib"
    ln -s "$library" "$BPF_TOOLS/lib/libLLVM.so"
    say "building bpf-linker $BPF_LINKER_VERSION in $BPF_TOOLS, for $("$run" rustc -V)"
    LLVM_PREFIX=$BPF_TOOLS "$run" cargo install --locked bpf-linker --version "$BPF_LINKER_VERSION" --root "$BPF_TOOLS" \
        --no-default-features --features "llvm-$(llvm_of "$run" rustc)" "${UNOPTIMIZED[@]}" 9<&-
)

rust_linters() {
    { cargo clippy --version && cargo fmt --version; } &>/dev/null || try_rustup component add clippy rustfmt ||
        die "Clippy or rustfmt is missing" "install them from where you have Rust"
}

has_library() { [ -d "$(rustc --print target-libdir --target "$1")" ]; }

# cross_rust ARCHITECTURE: provides Rust's library for it. A library fits only its own compiler, so Debian's comes with that.
cross_rust() {
    local files=$TARGET/cross-$1
    has_library "$(rust_target "$1")" || [ -e "$files/run" ] || try_rustup target add "$(rust_target "$1")" || {
        FOREIGN=$1 unpack_debian "$files" rustc-web cargo-web || die "cannot fetch Rust's library for $1" "$WITH_DOCKER"
        write_runner "$files/run" "$files/usr"
    }
}

macos_rust() {
    local macos=aarch64-apple-darwin version=${TESTED_RUST[1]}
    has_library $macos || [ -e "$TARGET/machines/rustc" ] || try_rustup target add $macos ||
        conda_program rustc --no-deps {rust,rust-std-$macos,"rust-std-$(rustc --print host-tuple)"}"=$version"
}
