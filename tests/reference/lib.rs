//! Keeps the files that are generated from the code in `docs/reference` current.
//!
//! Tests call this, so the programs are built without these generators. With `OVERLAY_WRITE_REFERENCE`,
//! which `make reference` sets, the tests write the files and do not compare them.

mod page;
mod settings;

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use clap::{Arg, Command};
use overlay_man::{documented, full_name};

pub use settings::check_settings;

/// The aliases of flags that `--help` does not show. `tests/interface` asks each command whether it takes them.
pub const HIDDEN_FLAGS: &[&str] = &["cert-expiry", "output"];

/// The same for commands.
pub const HIDDEN_COMMANDS: &[&str] = &["complete", "dial-stdio", "swarm"];

/// Checks a program's page in `docs/reference`.
///
/// # Panics
/// The page is not current, or an alias is missing in [`HIDDEN_FLAGS`] or [`HIDDEN_COMMANDS`].
pub fn check_program(program: Command) {
    let (name, commands) = (program.get_name().to_owned(), documented(program));
    commands.iter().for_each(check_hidden_aliases);
    check_files("docs/reference", &name, &[(format!("{name}.md"), page::markdown(&name, &commands))].into());
}

/// Checks that the files of a folder whose names start with `prefix` are exactly these.
///
/// # Panics
/// A file is missing, differs, or is left over.
pub fn check_files(folder: &str, prefix: &str, wanted: &BTreeMap<String, String>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder);
    let found = fs::read_dir(&path).into_iter().flatten().flatten();
    let found = found.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let left_over = found.filter(|name| name.starts_with(prefix) && !wanted.contains_key(name));
    let differs = |name: &&String| fs::read_to_string(path.join(name)).ok().as_ref() != wanted.get(*name);
    let outdated: Vec<_> = wanted.keys().filter(differs).cloned().chain(left_over).collect();
    assert!(
        outdated.is_empty() || env::var_os("OVERLAY_WRITE_REFERENCE").is_some(),
        "not current in {folder}: {}\nhint: run `make reference`",
        outdated.join(", ")
    );
    for name in outdated {
        let file = path.join(&name);
        let written = fs::create_dir_all(&path).and_then(|()| match wanted.get(&name) {
            Some(text) => fs::write(&file, text),
            None => fs::remove_file(&file),
        });
        written.unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    }
}

fn check_hidden_aliases(command: &Command) {
    let flags = command.get_arguments().filter_map(Arg::get_aliases).flatten();
    let commands = command.get_aliases().filter(|alias| !HIDDEN_COMMANDS.contains(alias));
    let unknown: Vec<_> = flags.filter(|alias| !HIDDEN_FLAGS.contains(alias)).chain(commands).collect();
    assert!(
        unknown.is_empty(),
        "{} has the hidden aliases {unknown:?}\nhint: list them in tests/reference/lib.rs, so that they are recorded",
        full_name(command)
    );
}
