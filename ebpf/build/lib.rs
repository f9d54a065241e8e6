//! For build scripts: builds a package of BPF programs. It knows which toolchain does that, and nothing of the programs.
//!
//! All build scripts share one target folder, `target/bpf`. `aya-build` gives each its own, and so compiles `core` again
//! for every package, profile and set of features.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use object::build::elf::{Builder, SectionData};
use object::elf::SHT_STRTAB;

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
    let runner = runner()?;
    println!("cargo:rerun-if-changed={}", runner.display());
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).context("the workspace")?;
    for source in [folder, "ebpf/abi", "ebpf/packet"] {
        println!("cargo:rerun-if-changed={}", root.join(source).display());
    }
    let out_dir = PathBuf::from(std::env::var_os("OUT_DIR").context("OUT_DIR")?);
    // OUT_DIR lies below TARGET/PROFILE/build, at a depth that depends on Cargo's version.
    let mut above = out_dir.ancestors().skip_while(|folder| !folder.ends_with("build"));
    let target_dir = above.nth(2).context("OUT_DIR is not in a target folder")?.join("bpf");
    std::fs::create_dir_all(&target_dir)?;
    // Another build script may build the same package with other features before this one has read the object.
    let lock = File::create(target_dir.join("lock"))?;
    lock.lock()?;
    let object = std::fs::read(compile(&runner, package, features, &target_dir)?)?;
    Ok(std::fs::write(out_dir.join(package), without_debug_info(&object)?)?)
}

/// Returns the path of the object.
fn compile(runner: &Path, package: &str, features: &[&str], target_dir: &Path) -> Result<PathBuf> {
    let big_endian = std::env::var("CARGO_CFG_TARGET_ENDIAN")? == "big";
    let target = if big_endian { "bpfeb-unknown-none" } else { "bpfel-unknown-none" };
    let arch = format!("--cfg=bpf_target_arch=\"{}\"", std::env::var("CARGO_CFG_TARGET_ARCH")?);
    let output = Command::new(runner)
        .args(["cargo", "build", "--quiet", "--profile=bpf", "--features=bpf", "-Zbuild-std=core"])
        .args(["--target", target, "--package", package, "--features", &features.join(",")])
        .env("CARGO_TARGET_DIR", target_dir)
        .env("CARGO_ENCODED_RUSTFLAGS", [&[arch.as_str()], FLAGS].concat().join("\x1f"))
        // The compiler is a stable release; this opens build-std to it.
        .env("RUSTC_BOOTSTRAP", "1")
        // This names a program of the toolchain that runs the build script.
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .output()?;
    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{package} does not build:\n{messages}");
    for line in messages.lines() {
        println!("cargo:warning={line}");
    }
    Ok(target_dir.join(target).join("bpf").join(package))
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

/// The script that runs a command with the compiler and the linker for BPF. `scripts/setup` writes it.
fn runner() -> Result<PathBuf> {
    let cargo_home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo_home = cargo_home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let tools =
        cargo_home.context("cannot find Cargo's directory\nhint: set CARGO_HOME")?.join("overlay-bpf");
    let runner = tools.join("run");
    let linker = Command::new(&runner).arg(tools.join("bin/bpf-linker")).arg("--version").output();
    ensure!(
        linker.is_ok_and(|linker| linker.status.success()),
        "the linker of the BPF programs is missing, or Rust was updated since it was built\n\
         hint: run `make setup` in Overlay's directory"
    );
    Ok(runner)
}
