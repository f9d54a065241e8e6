//! Answers commands and flags of Docker that Overlay lacks with the command for that job. Without this, clap would suggest
//! whatever is spelled alike.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ErrorKind};

use super::target::subcommand;
use crate::output::printable;
use crate::parse::with_hint;

const DEPLOY: &str = "`overlayctl compose up` deploys a Compose file, and `overlayctl convert-stack` makes one of a stack \
     file; `overlayctl compose --help` lists ps, logs and down";
const SCALE: &str = "run `overlayctl compose up --scale web=3`, or set deploy.replicas in the Compose file";
const CHANGE_FILE: &str = "a service only balances among containers; describe these in a Compose file, and run `overlayctl compose up`";
const LOGS: &str = "run `overlayctl compose logs SERVICE` in the directory of the Compose file";
const EVENTS: &str = "`overlayctl monitor` shows the events of the cluster as they happen";
const INFO: &str = "`overlayctl status` shows this node, and `overlayctl doctor` examines the cluster";
const LIST: &str = "`overlayctl compose ps` lists a project's containers, and `overlayctl endpoint ls` those in all networks";
const LIST_ON_NODE: &str = "run `overlayctl endpoint ls --filter node=NODE`, or for one project \
     `overlayctl compose ps --filter node=NODE`";
const CONNECT: &str = "run `docker network connect NETWORK CONTAINER` on the container's host";
const DISCONNECT: &str = "run `docker network disconnect NETWORK CONTAINER` on the container's host";
const FILES: &str = "name the files under `secrets` and `configs` in the Compose file, and `overlayctl compose up` copies \
     them to the hosts";
const TEMPLATES: &str = "send the output of `-o json` through jq; a list prints only ids with `--quiet`";

/// A command of ours, the words that Docker takes after it, and what to do instead.
const ADVICE: &[(&str, &[&str], &str)] = &[
    ("", &["stack", "deploy"], DEPLOY),
    ("", &["events"], EVENTS),
    ("", &["info", "system"], INFO),
    ("", &["ps", "container"], LIST),
    ("", &["logs"], LOGS),
    ("", &["exec"], "run `overlayctl compose exec SERVICE COMMAND` in the directory of the Compose file"),
    ("", &["run"], "run `docker run --network NETWORK` on a host, or `overlayctl compose run SERVICE`"),
    ("", &["secret", "config"], FILES),
    ("", &["stats", "top"], "`overlayctl service stats` shows the traffic of services"),
    ("", &["inspect"], "name the kind first, as in `overlayctl node inspect NODE`"),
    ("doctor", &["--fix", "fix", "repair"], "run `overlayctl doctor --repair`"),
    ("compose", &["scale"], SCALE),
    ("compose", &["events"], EVENTS),
    ("compose", &["config"], "run `docker compose config`; `overlayctl compose up --dry-run` shows the plan"),
    ("compose", &["rm", "kill"], "run `overlayctl compose stop` or `overlayctl compose down`"),
    ("service", &["scale"], SCALE),
    ("service", &["logs"], LOGS),
    ("service", &["rollback"], "run `overlayctl compose rollback` in the directory of the Compose file"),
    (
        "service create",
        &["--replicas", "--mode", "--env", "-e", "--mount", "--secret", "--config"],
        CHANGE_FILE,
    ),
    ("service update", &["--replicas"], SCALE),
    ("service update", &["--image", "--env-add", "--env-rm", "--mount-add", "--secret-add"], CHANGE_FILE),
    ("service update", &["--force"], "run `overlayctl compose up --force-recreate SERVICE`"),
    (
        "service update",
        &["--rollback"],
        "run `overlayctl compose rollback` in the directory of the Compose file",
    ),
    (
        "service inspect",
        &["--pretty"],
        "`overlayctl service ls` and `overlayctl service ps SERVICE` print tables",
    ),
    ("network", &["connect"], CONNECT),
    ("network", &["disconnect"], DISCONNECT),
    ("network", &["prune"], "run `overlayctl network rm NETWORK`, which refuses a network that is in use"),
    ("node", &["ps"], LIST_ON_NODE),
    ("node", &["remove"], "run `overlayctl node rm NODE`"),
    ("node", &["drain"], "run `overlayctl node update NODE --availability drain`"),
    ("node inspect", &["--pretty"], "`overlayctl node ls` prints a table"),
    ("node update", &["--label"], "run `overlayctl node update NODE --label-add KEY=VALUE`"),
    ("node update", &["--role"], "run `overlayctl node promote NODE` or `overlayctl node demote NODE`"),
    (
        "cluster",
        &["unlock", "unlock-key"],
        "managers are never locked; `overlayctl status` shows this node's state",
    ),
];

/// Replaces clap's error for the command line `words` if Docker's way of typing has caused it.
pub(super) fn explain(program: Command, words: &[OsString], error: clap::Error) -> clap::Error {
    let rejected = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let word = match error.kind() {
        ErrorKind::InvalidSubcommand => rejected(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => rejected(ContextKind::InvalidArg),
        ErrorKind::InvalidValue if rejected(ContextKind::InvalidValue).contains("{{") => {
            return refusal(error.kind(), "there are no Go templates", TEMPLATES);
        }
        _ => return error,
    };
    let Ok(matches) = program.ignore_errors(true).try_get_matches_from(words) else { return error };
    let path = subcommand(&matches).0.join(" ");
    match ADVICE.iter().find(|(command, words, _)| *command == path && words.contains(&word.as_str())) {
        Some((.., hint)) => {
            let typed = printable(format!("{path} {word}").trim_start());
            refusal(error.kind(), &format!("overlayctl has no \"{typed}\""), hint)
        }
        None => error,
    }
}

fn refusal(kind: ErrorKind, cause: &str, hint: &str) -> clap::Error {
    clap::Error::raw(kind, with_hint(cause, hint) + "\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::from_words(&Vec::from_iter(format!("overlayctl {line}").split_whitespace().map(OsString::from)))
    }

    #[test]
    fn each_word_of_docker_gets_its_hint_and_the_exit_code_of_a_wrong_command_line() {
        for (command, words, hint) in ADVICE {
            for word in *words {
                let error = parse(&format!("-H ssh://node {command} {word} web --help")).unwrap_err();
                assert!(
                    error.to_string().ends_with(&format!("\nhint: {hint}\n")),
                    "{command} {word}: {error}"
                );
                assert_eq!(error.exit_code(), 2);
            }
        }
    }

    #[test]
    fn each_command_in_a_hint_exists() {
        let quoted = ADVICE.iter().flat_map(|(.., hint)| hint.split('`').skip(1).step_by(2));
        for line in quoted.filter_map(|line| line.strip_prefix("overlayctl ")) {
            let complaint = parse(line).err().filter(|error| {
                !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::MissingRequiredArgument)
            });
            assert!(complaint.is_none(), "{line}: {complaint:?}");
        }
    }

    #[test]
    fn templates_are_refused_wherever_a_format_is_taken() {
        for line in ["node ls --format {{.ID}}", "status --format={{json.}}", "compose ps --format {{.Name}}"]
        {
            assert!(parse(line).unwrap_err().to_string().contains(TEMPLATES), "{line}");
        }
    }

    #[test]
    fn a_typing_error_keeps_the_suggestion_of_clap() {
        let own = Cli::command().try_get_matches_from(["overlayctl", "node", "promte"]).unwrap_err();
        assert_eq!(parse("node promte").unwrap_err().to_string(), own.to_string());
    }
}
