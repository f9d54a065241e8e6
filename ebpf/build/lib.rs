//! For build scripts: builds a package of BPF programs. It knows which toolchain does that, and nothing of the programs.
//!
//! All build scripts share one target folder, `target/bpf`. `aya-build` gives each its own, and so compiles `core` again
//! for every package, profile and set of features.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use object::build::elf::{Builder, SectionData};
use object::elf::SHT_STRTAB;

/// The toolchains that may build the programs, as `scripts/setup` provides them, best first.
const TOOLCHAINS: [&str; 2] = ["overlay-bpf", "nightly"];

const FLAGS: &[&str] = &[
    // The linker makes BTF from the debug info.
    "-Cdebuginfo=2",
    "-Clink-arg=--btf",
    // With that expansion, the compiler fills and moves memory by calling functions that take one byte at a time.
    "-Clink-arg=--disable-expand-memcpy-in-order",
];

/// Builds the package in `folder`, counted from the workspace's root. Its object is `OUT_DIR`/`package` then.
///
/// # Errors
/// When there is no toolchain for it, or it does not build.
pub fn build(package: &str, folder: &str, features: &[&str]) -> Result<()> {
    let Some(toolchain) = TOOLCHAINS.into_iter().find(|toolchain| has_rust_src(toolchain)) else {
        bail!("no Rust toolchain with rust-src builds the BPF programs; hint: run `make setup`");
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).context("the workspace")?;
    for source in [folder, "ebpf/abi", "ebpf/packet"] {
        println!("cargo:rerun-if-changed={}", root.join(source).display());
    }
    let out_dir = PathBuf::from(std::env::var_os("OUT_DIR").context("OUT_DIR")?);
    // OUT_DIR is TARGET/PROFILE/build/PACKAGE/out.
    let target_dir = out_dir.ancestors().nth(4).context("OUT_DIR is not in a target folder")?.join("bpf");
    std::fs::create_dir_all(&target_dir)?;
    // Another build script may build the same package with other features before this one has read the object.
    let lock = File::create(target_dir.join("lock"))?;
    lock.lock()?;
    let object = std::fs::read(compile(toolchain, package, features, &target_dir)?)?;
    Ok(std::fs::write(out_dir.join(package), without_debug_info(&object)?)?)
}

/// Returns the path of the object.
fn compile(toolchain: &str, package: &str, features: &[&str], target_dir: &Path) -> Result<PathBuf> {
    let big_endian = std::env::var("CARGO_CFG_TARGET_ENDIAN")? == "big";
    let target = if big_endian { "bpfeb-unknown-none" } else { "bpfel-unknown-none" };
    let arch = format!("--cfg=bpf_target_arch=\"{}\"", std::env::var("CARGO_CFG_TARGET_ARCH")?);
    let output = Command::new("rustup")
        .args(["run", toolchain, "cargo", "build", "--quiet", "--release", "-Zbuild-std=core"])
        .args(["--target", target, "--package", package, "--features", &features.join(",")])
        .env("CARGO_TARGET_DIR", target_dir)
        .env("CARGO_ENCODED_RUSTFLAGS", [&[arch.as_str()], FLAGS].concat().join("\x1f"))
        // The linked toolchain is a stable release; this opens build-std to it.
        .env("RUSTC_BOOTSTRAP", "1")
        // These name programs of the toolchain that runs the build script.
        .env_remove("RUSTC")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .output()
        .context("cannot run rustup; hint: install it from https://rustup.rs")?;
    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{package} does not build:\n{messages}");
    for line in messages.lines() {
        println!("cargo:warning={line}");
    }
    Ok(target_dir.join(target).join("release").join(package))
}

/// Makes the object four times smaller. The kernel and its verifier need only the BTF sections.
fn without_debug_info(object: &[u8]) -> Result<Vec<u8>> {
    let mut builder = Builder::read(object)?;
    for section in &mut builder.sections {
        section.delete |=
            [b".debug".as_slice(), b".rel.debug"].iter().any(|name| section.name.starts_with(name));
    }
    builder.delete_orphans();
    // LLVM keeps the sections' names with those of the symbols, and the builder does not.
    let names = builder.sections.add();
    (names.name, names.sh_type, names.data) = (".shstrtab".into(), SHT_STRTAB, SectionData::SectionString);
    let mut after = Vec::new();
    builder.write(&mut after)?;
    Ok(after)
}

fn has_rust_src(toolchain: &str) -> bool {
    let Ok(output) = Command::new("rustc").arg(format!("+{toolchain}")).args(["--print", "sysroot"]).output()
    else {
        return false;
    };
    let sysroot = String::from_utf8_lossy(&output.stdout);
    Path::new(sysroot.trim()).join("lib/rustlib/src/rust/library/core/Cargo.toml").exists()
}
