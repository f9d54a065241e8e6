//! A program's page of the reference: its help texts, without what they repeat.

use std::collections::BTreeMap;

use clap::{Arg, Command};
use overlay_man::full_name;

/// The heading of the options that `compose` and all its commands take.
const INHERITED: &str = "Project options";

/// A piece of a help text: one line, and for an option the indented lines that describe it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    line: String,
    description: String,
}

/// The first of the commands is the program itself.
pub(crate) fn markdown(program: &str, commands: &[Command]) -> String {
    let helps: Vec<_> = commands.iter().map(|command| entries(&help(command))).collect();
    let shared = shared_options(&helps);
    let mut page = format!(
        "<!-- `make reference` writes this file from the help texts. -->\n# {program}\n\n\
         `{program} COMMAND --help` and `man {program}` show the same texts. The options of `{program}` itself apply to \
         all commands."
    );
    if !shared.is_empty() {
        page += " An option without a text is [shared](#shared-options).";
    }
    page += &index(&commands[1..]);
    for (command, help) in commands.iter().zip(helps) {
        if full_name(command) != program {
            page += &format!("\n## {}\n", full_name(command));
        }
        let shorten = |entry: Entry| {
            if shared.contains(&entry) { Entry { description: String::new(), ..entry } } else { entry }
        };
        page += &block(help.into_iter().map(shorten));
    }
    if !shared.is_empty() {
        page += &format!("\n## Shared options\n{}", block(shared));
    }
    page
}

/// One row for each command of the program, with links to its own commands.
fn index(commands: &[Command]) -> String {
    let link =
        |command: &Command| format!("[`{}`](#{})", words(command)[1..].join(" "), words(command).join("-"));
    let mut index = "\n\n| command | has |\n|---|---|\n".to_owned();
    for family in commands.chunk_by(|one, next| words(one)[1] == words(next)[1]) {
        let short = |command: &Command| {
            format!("[`{}`](#{})", words(command)[2..].join(" "), words(command).join("-"))
        };
        let members: Vec<_> = family[1..].iter().map(short).collect();
        index += &format!("| {} | {} |\n", link(&family[0]), members.join(", "));
    }
    index
}

fn words(command: &Command) -> Vec<String> {
    full_name(command).split(' ').map(str::to_owned).collect()
}

/// The help text without what the page has in another place.
fn help(command: &Command) -> String {
    let depth = words(command).len();
    let is_inherited = |arg: &Arg| {
        depth > 1 && (arg.is_global_set() || arg.get_id() == "help")
            || depth > 2 && arg.get_help_heading() == Some(INHERITED)
    };
    let mut shown = command.clone().mut_args(|arg| if is_inherited(&arg) { arg.hide(true) } else { arg });
    let help = shown.render_long_help().to_string().replace(
        &format!("{INHERITED}:"),
        &format!("{INHERITED}, also of each command unless it has that letter:"),
    );
    let is_in_index = |paragraph: &&str| depth > 1 && paragraph.starts_with("Commands:\n");
    help.split("\n\n").filter(|paragraph| !is_in_index(paragraph)).collect::<Vec<_>>().join("\n\n")
}

fn entries(help: &str) -> Vec<Entry> {
    let mut entries = Vec::<Entry>::new();
    for line in help.trim_end().lines().map(str::trim_end) {
        let is_option =
            |entry: &&mut Entry| entry.line.starts_with("  -") || entry.line.starts_with("      --");
        match entries.last_mut().filter(is_option) {
            Some(option) if line.is_empty() || line.starts_with("          ") => {
                option.description += &format!("\n{line}");
            }
            _ => entries.push(Entry { line: line.to_owned(), description: String::new() }),
        }
    }
    entries.iter_mut().for_each(|entry| entry.description.truncate(entry.description.trim_end().len()));
    entries
}

/// For each option that several commands describe alike, the description that they have most often.
fn shared_options(helps: &[Vec<Entry>]) -> Vec<Entry> {
    let mut counts = BTreeMap::<&Entry, usize>::new();
    for option in helps.iter().flatten().filter(|entry| !entry.description.is_empty()) {
        *counts.entry(option).or_default() += 1;
    }
    let mut repeated: Vec<_> = counts.into_iter().filter(|(_, count)| *count > 1).collect();
    repeated.sort_by_key(|(_, count)| *count);
    let by_name = repeated.into_iter().map(|(option, _)| (long_name(option), option.clone()));
    by_name.collect::<BTreeMap<_, _>>().into_values().collect()
}

fn long_name(option: &Entry) -> Option<&str> {
    option.line.split_whitespace().find(|word| word.starts_with("--"))
}

fn block(entries: impl IntoIterator<Item = Entry>) -> String {
    let mut text = String::new();
    for Entry { line, description } in entries {
        let is_heading = line.ends_with(':') && !line.starts_with(' ');
        if is_heading && !text.is_empty() && !text.ends_with("\n\n") {
            text.push('\n');
        }
        text += &format!("{line}{description}\n");
    }
    format!("\n```text\n{text}```\n")
}
