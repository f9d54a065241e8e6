//! Shows a node's agent another version number of the kernel. The kernel stays the same.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::binaries;
use crate::node::Node;

/// A library that replaces `uname` of the C library.
const UNAME: &str = "#include <string.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <unistd.h>
int uname(struct utsname *name) {
    int result = syscall(SYS_uname, name);
    strcpy(name->release, RELEASE);
    strcpy(name->version, \"#1 SMP\");
    return result;
}
";

/// Makes `uname` and `/proc` tell the agent this release, from its next start on.
///
/// # Errors
/// The library cannot be built.
pub(crate) fn pretend(node: &Node, folder: &Path, release: &str) -> Result<()> {
    fs::create_dir_all(folder)?;
    fs::write(folder.join("uname.c"), UNAME)?;
    fs::write(folder.join("osrelease"), release)?;
    let define = format!("-DRELEASE={release:?}");
    node.netns().output(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-o", "uname.so", "uname.c", &define])
            .current_dir(folder),
    )?;
    // The agent must see the namespaces that the lab makes later.
    let script = format!(
        "#!/bin/sh\nexec unshare --mount --propagation slave sh -c 'mount --bind {folder}/osrelease /proc/sys/kernel/osrelease &&
        LD_PRELOAD={folder}/uname.so exec {agent} \"$@\"' sh \"$@\"\n",
        folder = folder.display(),
        agent = binaries::overlayd()?.display()
    );
    let agent = folder.join("overlayd");
    fs::write(&agent, script)?;
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755))?;
    node.install(agent);
    Ok(())
}
