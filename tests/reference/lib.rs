//! Keeps the files that are generated from the code current: `docs/reference` and `packaging/man`.
//!
//! Tests call this, so the programs and their packages are built without any generator. With `OVERLAY_WRITE_REFERENCE`,
//! which `make reference` sets, the tests write the files and do not compare them.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs, io};

use clap::{Arg, Command};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

/// The aliases of flags that `--help` does not show. `tests/interface` asks each command whether it takes them.
pub const HIDDEN_FLAGS: &[&str] = &["cert-expiry", "output"];

/// The same for commands.
pub const HIDDEN_COMMANDS: &[&str] = &["swarm"];

/// Checks a program's page in `docs/reference`, and its man pages in a section of the manual.
///
/// # Panics
/// A file is not current, or an alias is missing in [`HIDDEN_FLAGS`] or [`HIDDEN_COMMANDS`].
pub fn check_program(program: Command, section: &str) {
    // The version names the commit, so no file can have it.
    let mut program = program.version("VERSION").term_width(100).disable_help_subcommand(true);
    program.build();
    let (name, commands) = (program.get_name(), with_subcommands(&program));
    commands.iter().copied().for_each(check_hidden_aliases);
    check_files("docs/reference", name, &[(format!("{name}.md"), markdown(name, &commands))].into());
    let page = |command: &&Command| {
        let text = man_page(command, section).expect("writing to memory succeeds");
        (format!("{}.{section}", full_name(command).replace(' ', "-")), text)
    };
    check_files("packaging/man", name, &commands.iter().map(page).collect());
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

fn with_subcommands(command: &Command) -> Vec<&Command> {
    let below = command.get_subcommands().filter(|it| !it.is_hide_set()).flat_map(with_subcommands);
    std::iter::once(command).chain(below).collect()
}

/// Such as `overlayctl node ls`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

fn markdown(program: &str, commands: &[&Command]) -> String {
    let mut index = format!(
        "<!-- `make reference` writes this file from the help texts. -->\n# {program}\n\n\
         `{program} COMMAND --help` and `man {program}` show the same texts. The options of `{program}` itself apply to \
         all commands.\n\n| command | does |\n|---|---|\n"
    );
    let mut sections = String::new();
    for (position, command) in commands.iter().enumerate() {
        let (name, mut shown) = (full_name(command), (*command).clone());
        if position > 0 {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            index += &format!("| [`{name}`](#{}) | {about} |\n", name.replace(' ', "-"));
            sections += &format!("\n## {name}\n");
            shown = shown.mut_args(|arg| {
                let is_common = arg.is_global_set() || arg.get_id() == "help";
                if is_common { arg.hide(true) } else { arg }
            });
        }
        let help = shown.render_long_help().to_string();
        let help: Vec<_> = help.trim_end().lines().map(str::trim_end).collect();
        sections += &format!("\n```text\n{}\n```\n", help.join("\n"));
    }
    index + &sections
}

fn man_page(command: &Command, section: &str) -> io::Result<String> {
    let man = Man::new(command.clone()).section(section);
    let mut page = Vec::new();
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    // The library would call this section "EXTRA", and break the lines of its commands.
    let mut end = Roff::new();
    for paragraph in command.get_after_help().map(ToString::to_string).unwrap_or_default().split("\n\n") {
        let mut lines = paragraph.lines().peekable();
        match lines.next_if(|line| line.ends_with(':') && line.split(' ').count() < 4) {
            Some(title) => end.control("SH", [title.trim_end_matches(':').to_uppercase().as_str()]),
            None => end.control("PP", []),
        };
        end.control("nf", []);
        for line in lines {
            end.text([roman(line.strip_prefix("  ").unwrap_or(line))]);
        }
        end.control("fi", []);
    }
    end.control("SH", ["SEE ALSO"]).text([roman("overlayctl(1), overlayd(8)")]).to_writer(&mut page)?;

    // Each section starts with the same definitions, which the page needs once.
    let definitions = Roff::new().render();
    let title = full_name(command).replace(' ', "-").to_uppercase();
    let sections = String::from_utf8_lossy(&page).replace(&definitions, "");
    Ok(format!("{definitions}.TH {title} {section} \"\" Overlay \"Overlay Manual\"\n{sections}"))
}
