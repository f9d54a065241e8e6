//! Makes a program's man pages from its help texts. `packaging/build` has each program write its own, with
//! `PROGRAM --write-man-pages FOLDER`. That flag is not for users, so neither the help nor the shell completion has it.

use std::path::Path;
use std::process::ExitCode;
use std::{env, fs, io};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

/// Writes the pages for a section of the manual if the command line asks for that, and then returns the exit code.
pub fn write_if_asked(program: impl FnOnce() -> Command, section: &str) -> Option<ExitCode> {
    let [_, flag, folder] = <[_; 3]>::try_from(Vec::from_iter(env::args_os())).ok()?;
    (flag == "--write-man-pages").then(|| match write(program(), section, folder.as_ref()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: cannot write to {}: {error}", folder.display());
            ExitCode::FAILURE
        }
    })
}

fn write(program: Command, section: &str, folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    documented(program).iter().try_for_each(|command| {
        let name = format!("{}.{section}", full_name(command).replace(' ', "-"));
        fs::write(folder.join(name), man_page(command, section)?)
    })
}

/// The program, and then all of its commands that users are told of.
pub fn documented(program: Command) -> Vec<Command> {
    // The version names the commit, so no page has it.
    let mut program = program.version("VERSION").term_width(100).disable_help_subcommand(true);
    program.build();
    with_subcommands(&program).into_iter().cloned().collect()
}

fn with_subcommands(command: &Command) -> Vec<&Command> {
    let below = command.get_subcommands().filter(|it| !it.is_hide_set()).flat_map(with_subcommands);
    std::iter::once(command).chain(below).collect()
}

/// Such as `overlayctl node ls`.
pub fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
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
