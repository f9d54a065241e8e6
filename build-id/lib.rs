//! Names the commit from which a program is built. This is a macro for the programs' own crates: with a build script,
//! each commit would compile the libraries and all tests again.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

/// `git archive` replaces this with the commit.
const ARCHIVED: &str = "$Format:%h$";

/// Expands to a `&str`: the commit, like `98b5dfd`. Changes that are not committed add their hash, as in
/// `98b5dfd-dirty-1c04`. Sources that do not come from git are `unknown`.
#[proc_macro]
pub fn build_id(_: TokenStream) -> TokenStream {
    let archived = if ARCHIVED.starts_with('$') { "unknown" } else { ARCHIVED };
    let id = checked_out().unwrap_or_else(|| archived.to_owned());
    // Cargo builds a crate again when a file changes that it includes.
    let watched: String = ["HEAD", "logs/HEAD"]
        .into_iter()
        .filter_map(|file| git(&["rev-parse", "--path-format=absolute", "--git-path", file]))
        .filter(|file| Path::new(file).exists())
        .map(|file| format!("const _: &[u8] = include_bytes!({file:?});"))
        .collect();
    format!("{{ {watched} {id:?} }}").parse().expect("a block of string literals is valid Rust")
}

fn checked_out() -> Option<String> {
    let commit = git(&["rev-parse", "--short=7", "HEAD"])?;
    let changes = git(&["diff-index", "--patch", "HEAD"])?;
    if changes.is_empty() {
        return Some(commit);
    }
    let mut hasher = DefaultHasher::new();
    changes.hash(&mut hasher);
    Some(format!("{commit}-dirty-{:04x}", hasher.finish() as u16))
}

/// Asks the workspace's own repository, and never one that the workspace merely lies in.
fn git(arguments: &[&str]) -> Option<String> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?;
    let output =
        Command::new("git").current_dir(workspace).arg("--git-dir=.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
