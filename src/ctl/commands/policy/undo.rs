//! Writes the command that takes a change of policies back.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use overlay_api::{DirectedRule, PolicyEdits};
use overlay_deploy::quoted;

use crate::client::Client;
use crate::error::Error;
use crate::files;
use crate::output::json;

/// The former policies go into a file if the command would have more bytes.
const MAX_LENGTH: usize = 2000;

/// The command that sends these edits to the client's agent. A dry run writes no file, so it has none for a large change.
pub(super) fn command(
    client: &Client,
    edits: &PolicyEdits,
    is_dry_run: bool,
) -> Result<Option<String>, Error> {
    let line = |words: Vec<String>| {
        let words = Vec::from_iter(words.into_iter().chain(target(client)).map(|word| quoted(&word)));
        format!("overlayctl policy {}", words.join(" "))
    };
    let whole = line(words(edits).map_err(io::Error::from)?);
    if whole.len() <= MAX_LENGTH && !whole.contains(char::is_control) {
        return Ok(Some(whole));
    }
    if is_dry_run {
        return Ok(None);
    }
    let nanoseconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let file = std::env::temp_dir().join(format!("overlay-former-policies-{nanoseconds}.json"));
    files::write_new(&file, &mut io::sink(), |target| target.write_all(json(edits)?.as_bytes()))?;
    Ok(Some(line(vec!["restore".to_owned(), "--file".to_owned(), file.display().to_string()])))
}

/// The words after `overlayctl policy`.
fn words(edits: &PolicyEdits) -> serde_json::Result<Vec<String>> {
    let removed = edits.remove.iter().map(ToString::to_string);
    if !edits.update.is_empty() {
        return Ok([vec!["update".to_owned()], edits.update.clone(), update_flags(edits)].concat());
    }
    if edits.put.is_empty() {
        return Ok(["rm".to_owned()].into_iter().chain(removed).collect());
    }
    let mut words = vec!["restore".to_owned()];
    words.extend(removed.flat_map(|name| ["--rm".to_owned(), name]));
    for policy in &edits.put {
        words.push(serde_json::to_string(policy)?);
    }
    Ok(words)
}

fn update_flags(PolicyEdits { change, open, .. }: &PolicyEdits) -> Vec<String> {
    let mut words = Vec::new();
    words.extend(change.selector.iter().flat_map(|selector| ["--for".to_owned(), selector.to_string()]));
    words.extend(change.mode.iter().flat_map(|mode| ["--mode".to_owned(), mode.to_string()]));
    for (verb, rules) in [("rm", &change.rules_rm), ("add", &change.rules_add)] {
        for DirectedRule { direction, rule, .. } in rules {
            words.extend([format!("--{direction}-{verb}"), rule.to_string()]);
        }
    }
    words.extend(open.iter().map(|direction| format!("--{direction}-open")));
    words
}

/// The options that lead to the client's agent.
fn target(client: &Client) -> Vec<String> {
    let mut words = Vec::new();
    words.extend(client.session().iter().flat_map(|it| ["--host".to_owned(), it.destination().to_string()]));
    let is_of_variable =
        std::env::var_os("OVERLAY_SOCKET").is_some_and(|it| Path::new(&it) == client.socket());
    let is_implied = client.socket() == Client::default().socket() || is_of_variable && words.is_empty();
    if !is_implied {
        words.extend(["--socket".to_owned(), client.socket().display().to_string()]);
    }
    words
}
