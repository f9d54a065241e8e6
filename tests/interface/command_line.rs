//! Lists the commands, flags, values, environment variables and exit codes of the programs, by running them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use overlay_harness::{binaries, command};
use overlay_reference::{HIDDEN_COMMANDS, HIDDEN_FLAGS};

use crate::Lines;

/// Command lines that end without an agent and change nothing. They run in an empty folder.
const OVERLAYCTL_EXITS: &[&str] = &[
    "--help",
    "--version",
    "--no-such-flag",
    "completion bash",
    "--socket missing network",
    "--socket missing network create not/a/name",
    "--socket missing network ls",
    "--socket missing cluster restore missing",
    "--socket missing status",
    "--socket missing status --wait --timeout 0",
];
const OVERLAYD_EXITS: &[&str] =
    &["--help", "--version", "--config missing --no-such-flag", "--config missing"];

pub(crate) fn lines() -> Result<Lines> {
    let (mut lines, empty) = (Lines::new(), tempfile::tempdir()?);
    for (name, program, exits) in [
        ("overlayctl", binaries::overlayctl()?, OVERLAYCTL_EXITS),
        ("overlayd", binaries::overlayd()?, OVERLAYD_EXITS),
    ] {
        let program = program.canonicalize()?;
        list_command(&program, name, &mut lines)?;
        for arguments in exits {
            let output = Command::new(&program).args(arguments.split(' ')).current_dir(&empty).output()?;
            let code = output.status.code().context("a signal ended the program")?;
            lines.insert(format!("exit code {code}: {name} {arguments}"));
        }
    }
    Ok(lines)
}

/// Lists a command, such as `overlayctl node`, and those below it.
fn list_command(program: &Path, name: &str, lines: &mut Lines) -> Result<()> {
    let help_of = |line: &str| {
        let mut help = Command::new(program);
        help.args(line.split(' ').skip(1)).arg("-h").env_clear();
        help
    };
    lines.insert(name.to_owned());
    let (mut commands, mut position) = (Vec::new(), 0);
    for (section, entry) in entries(&command::output(&mut help_of(name))?) {
        let words = entry.split([' ', ',']).filter(|word| !word.is_empty());
        let mut names = [noted(&entry, "alias"), noted(&entry, "aliases")].concat();
        match section {
            "Commands:" => {
                commands.extend(words.take(1).filter(|it| *it != "help").map(str::to_owned).chain(names));
                continue;
            }
            "Arguments:" => {
                position += 1;
                names.push(format!("<argument {position}>"));
            }
            _ => names.extend(words.take_while(|word| word.starts_with('-')).map(str::to_owned)),
        }
        for flag in names {
            lines.insert(format!("{name} {flag}"));
            lines.extend(
                noted(&entry, "possible values").iter().map(|value| format!("{name} {flag} {value}")),
            );
        }
        lines.extend(noted(&entry, "env").iter().map(|variable| format!("environment {variable}")));
    }
    for flag in HIDDEN_FLAGS {
        let line = format!("{name} --{flag}");
        if !String::from_utf8(help_of(&line).output()?.stderr)?.contains("unexpected argument") {
            lines.insert(line);
        }
    }
    for &alias in HIDDEN_COMMANDS {
        if !commands.is_empty() && help_of(&format!("{name} {alias}")).output()?.status.success() {
            commands.push(alias.to_owned());
        }
    }
    commands.iter().try_for_each(|command| list_command(program, &format!("{name} {command}"), lines))
}

/// Splits a help text into its commands, arguments and flags, each on one line and with the title of its section.
fn entries(help: &str) -> Vec<(&str, String)> {
    let (mut section, mut entries) = ("", Vec::<(&str, String)>::new());
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if indent == 0 {
            section = line;
        } else if indent == 2 || indent == 6 && text.starts_with("--") {
            entries.push((section, text.to_owned()));
        } else if let Some((_, entry)) = entries.last_mut() {
            entry.extend([" ", text]);
        }
    }
    entries
}

/// The values of a note such as `[possible values: tcp, udp]`.
fn noted(entry: &str, key: &str) -> Vec<String> {
    let note = entry.split_once(&format!("[{key}: ")).and_then(|(_, rest)| rest.split_once(']'));
    note.into_iter().flat_map(|(values, _)| values.split(", ")).map(str::to_owned).collect()
}
