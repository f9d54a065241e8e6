//! Completion in shells. The scripts beside this file run `overlayctl complete` with the words that the user has typed.
//!
//! Users save the scripts, so its output stays as it is: a line for each candidate, which may have a tab and a description.

mod names;

use std::any::TypeId;
use std::ffi::OsString;
use std::io::Write;
use std::iter;
use std::path::PathBuf;

use clap::{Arg, Args, Command, FromArgMatches as _};
use clap_complete::engine::{self, ArgValueCompleter};
use clap_complete::{ArgValueCandidates, CompletionCandidate, Shell};

use self::names::Kind;
use super::target::Target;
use crate::error::Error;

/// The only line of the output if the shell should offer files, which it does best itself.
const FILES: &str = ":files";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct CompletionArgs {
    /// Shell that the script is for
    #[arg(value_name = "SHELL")]
    shell: Shell,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl completion bash > /etc/bash_completion.d/overlayctl
  overlayctl completion zsh > /usr/local/share/zsh/site-functions/_overlayctl
  overlayctl completion fish > ~/.config/fish/completions/overlayctl.fish";

/// Prints the script for a shell.
pub(super) fn script(mut program: Command, args: &CompletionArgs, out: &mut dyn Write) -> Result<(), Error> {
    let mut script = Vec::new();
    match args.shell {
        Shell::Bash => script.extend(include_bytes!("overlayctl.bash")),
        Shell::Fish => script.extend(include_bytes!("overlayctl.fish")),
        Shell::Zsh => script.extend(include_bytes!("overlayctl.zsh")),
        // The generator panics on write errors, so it writes to memory first.
        shell => clap_complete::generate(shell, &mut program, "overlayctl", &mut script),
    }
    Ok(out.write_all(&script)?)
}

#[derive(Debug, Args)]
pub(super) struct CompleteArgs {
    /// The words after "overlayctl"; the last one is to be completed
    #[arg(last = true, required = true)]
    words: Vec<OsString>,
}

/// Prints the candidates for the last word. Without an agent, there are just no names among them.
pub(super) fn complete(program: Command, args: &CompleteArgs, out: &mut dyn Write) -> Result<(), Error> {
    let words = Vec::from_iter(iter::once("overlayctl".into()).chain(args.words.iter().cloned()));
    let last = args.words.len();
    let wants_flag = words[last].as_encoded_bytes().starts_with(b"-");
    let typed = program.clone().ignore_errors(true).try_get_matches_from(&words[..last]).ok();
    let target = typed.and_then(|matches| Target::from_arg_matches(&matches).ok());
    let mut program = with_names(program, target.as_ref());
    let candidates = engine::complete(&mut program, words, last, None).unwrap_or_default();
    if !wants_flag && candidates.iter().any(is_files) || candidates.len() == 1 && is_files(&candidates[0]) {
        return Ok(writeln!(out, "{FILES}")?);
    }
    for candidate in candidates.iter().filter(|it| !it.is_hide_set() && !is_files(it)) {
        let value = candidate.get_value().to_string_lossy();
        match candidate.get_help().map(ToString::to_string) {
            _ if value.starts_with('-') && !wants_flag => {}
            Some(help) => writeln!(out, "{value}\t{}", help.lines().next().unwrap_or_default())?,
            None => writeln!(out, "{value}")?,
        }
    }
    Ok(())
}

fn is_files(candidate: &CompletionCandidate) -> bool {
    candidate.get_id().is_some_and(|id| id == FILES)
}

/// Tells each argument of a command, and of those below it, where its candidates come from.
fn with_names(command: Command, target: Option<&Target>) -> Command {
    let name = command.get_name().to_owned();
    let extend = |arg: Arg| match (Kind::of(&name, &arg), target.cloned()) {
        (Some(kind), Some(target)) => arg.add(ArgValueCandidates::new(move || {
            kind.names(&target).into_iter().map(CompletionCandidate::new).collect()
        })),
        _ if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() => {
            arg.add(ArgValueCompleter::new(|_: &_| vec![CompletionCandidate::new("").id(Some(FILES.into()))]))
        }
        _ => arg,
    };
    command.mut_args(extend).mut_subcommands(|command| with_names(command, target))
}
