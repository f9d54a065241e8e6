//! Takes the secrets out of what `overlayctl support` collects.
//!
//! Nobody can tell a password by its looks. So this removes each place at which users may have put one, whatever it has.

use std::sync::LazyLock;

use regex_lite::Regex;
use serde_json::Value;

/// What stands in the place of a secret.
pub const REDACTED: &str = "REDACTED";

/// What stands before the names that containers have looked up. A name may carry a token.
pub(super) const LOOKED_UP: &str = "among the failed names: ";

/// The journal cuts longer lines into several (`LineMax` in journald.conf(5)), and Docker's logs those of 16 KiB.
const LONG_LINE: usize = 16_000;

/// A text that each match has, the pattern, and its replacement.
static PATTERNS: LazyLock<[(&str, Regex, &str); 5]> = LazyLock::new(|| {
    [
        ("OVL", r"OVL\d+-[0-9A-Za-z-]+", "REDACTED"),
        ("PRIVATE KEY", r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*-----|$)", "REDACTED"),
        ("://", r"://[^/\s]*@", "://REDACTED@"),
        // The query of a health check, which messages also quote without the scheme.
        ("?", r"(/[^\s?]*\?)\S+", "${1}REDACTED"),
        (LOOKED_UP, r"(among the failed names: ).*", "${1}REDACTED"),
    ]
    .map(|(mark, pattern, replacement)| (mark, Regex::new(pattern).expect("it is valid"), replacement))
});

static COLOURS: LazyLock<Regex> = LazyLock::new(|| Regex::new("\x1b\\[[0-9;]*m").expect("it is valid"));

/// Removes join tokens, private keys, the passwords and queries of URLs, and the names that containers have looked up.
pub fn text(text: &str) -> String {
    let mut text = text.to_owned();
    for (mark, pattern, replacement) in PATTERNS.iter() {
        if text.contains(mark) {
            text = pattern.replace_all(&text, *replacement).into_owned();
        }
    }
    text
}

/// Removes the values of all labels, and from each string what [`text`] removes.
pub fn json(value: &mut Value) {
    match value {
        Value::String(string) => *string = text(string),
        Value::Array(values) => values.iter_mut().for_each(json),
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    Value::Object(labels) if name.contains("labels") => {
                        *labels = labels.keys().map(|key| (text(key), REDACTED.into())).collect();
                    }
                    _ => json(value),
                }
            }
        }
        _ => {}
    }
}

/// Removes from the agent's log what [`text`] removes, and what may have labels or settings: the bodies of requests,
/// dumped structures, and quoted lines of the settings. That holds for the lines of earlier versions, too.
pub fn log(log: &str) -> String {
    let mut kept = String::new();
    let mut continues = false;
    for line in log.lines() {
        if std::mem::replace(&mut continues, line.len() >= LONG_LINE) {
            continue;
        }
        let line = if line.contains('\x1b') { COLOURS.replace_all(line, "") } else { line.into() };
        match structure_start(&line).into_iter().chain(quote_start(&line)).min() {
            Some(start) => {
                let status = line.rfind(" status=").map(|at| &line[at..]);
                let status = status.filter(|it| it.trim_start_matches(" status=").parse::<u16>().is_ok());
                kept.extend([&line[..start], REDACTED, status.unwrap_or_default()]);
            }
            None => kept.push_str(&line),
        }
        kept.push('\n');
    }
    text(&kept)
}

/// Where JSON or a dumped structure starts. The brace of a span, as in `node{id=1}`, follows its name.
fn structure_start(line: &str) -> Option<usize> {
    let mut braces = line.match_indices('{').map(|(at, _)| at);
    let brace = braces.find(|at| !line[..*at].ends_with(char::is_alphanumeric));
    brace.into_iter().chain(line.find(" body=").map(|at| at + " body=".len())).min()
}

/// Where an error quotes a line of the settings, as in `3 | key = value`, or a value, as in `invalid type: string "x"`.
fn quote_start(line: &str) -> Option<usize> {
    let mut bars =
        line.match_indices(" | ").filter(|(at, _)| line[..*at].ends_with(|it: char| it.is_ascii_digit()));
    let values = ["invalid type: ", "invalid value: ", "unknown variant "];
    let value = || values.iter().find_map(|start| line.find(start).map(|at| at + start.len()));
    bars.next().map(|(at, bar)| at + bar.len()).or_else(value)
}

/// Returns the settings of a file without its comments. Of a file that the agent refuses, only the keys remain.
///
/// # Errors
/// The text is not TOML. The error quotes nothing of it.
pub fn settings(file: &str) -> Result<String, String> {
    let mut table: toml::Table = toml::from_str(file).map_err(|error| {
        let before = error.span().and_then(|span| file.get(..span.start)).unwrap_or_default();
        format!("line {} is not valid TOML", before.matches('\n').count() + 1)
    })?;
    if crate::config::Config::from_toml(file).is_err() {
        table.iter_mut().for_each(|(_, value)| *value = REDACTED.into());
    }
    Ok(text(&table.to_string()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn labels_keep_their_keys_at_any_depth() {
        let of = |secret: &str| {
            json!([{
                "labels": {"a": secret},
                "container": {"labels": {"traefik.users": secret}, "id": "abc"},
                "ignored_labels": [{"container": "web"}],
                "health": format!("http://:80/ready?{secret}"),
            }])
        };
        let mut value = of("hunter2");
        json(&mut value);
        assert_eq!(value, of(REDACTED));
    }

    #[test]
    fn a_log_keeps_what_happened_and_loses_the_data() {
        for (line, kept) in [
            (
                r#"path="/v1/networks" body={"labels":{"a":"x status=1"}} status=200"#,
                r#"path="/v1/networks" body=REDACTED status=200"#,
            ),
            (r#"POST body={"labels":{"a":"cut… status=409"#, "POST body=REDACTED status=409"),
            (r#"POST body="hunter2" status=400"#, "POST body=REDACTED status=400"),
            (
                r#"node{id=1}: refused command=Create { labels: {"a": "x"} }"#,
                "node{id=1}: refused command=Create REDACTED",
            ),
            ("\x1b[3mlabels\x1b[0m\x1b[2m=\x1b[0m{\"a\": \"x\"}", "labels=REDACTED"),
            ("overlayd[7]: 3 | password = \"x", "overlayd[7]: 3 | REDACTED"),
            ("invalid type: string \"x\", expected u16", "invalid type: REDACTED"),
            ("cannot read OVL1-ab12-cd34: no such file", "cannot read REDACTED: no such file"),
            (
                "GET /ready?key=x got 500 from https://me:x@host/",
                "GET /ready?REDACTED got 500 from https://REDACTED@host/",
            ),
            ("a -----BEGIN PRIVATE KEY-----\nx\n-----END PRIVATE KEY----- b", "a REDACTED b"),
            ("ü started version=\"0.1.0\"", "ü started version=\"0.1.0\""),
        ] {
            assert_eq!(log(line), format!("{kept}\n"));
        }
    }

    #[test]
    fn the_rest_of_a_line_that_the_journal_has_cut_is_left_out() {
        let long = "x".repeat(LONG_LINE);
        assert_eq!(log(&format!("command={{{long}\n{long}\nhunter2\"}}\nnext")), "command=REDACTED\nnext\n");
    }

    #[test]
    fn settings_lose_their_comments_and_what_the_agent_does_not_understand() {
        assert_eq!(settings("# hunter2\ndata_port = 1234 # x").unwrap(), "data_port = 1234\n");
        assert_eq!(settings("join_token_file = \"OVL1-a-b\"").unwrap(), "join_token_file = \"REDACTED\"\n");
        assert_eq!(settings("password = \"hunter2\"").unwrap(), "password = \"REDACTED\"\n");
        assert_eq!(settings("log = \"info\"\nhunter2").unwrap_err(), "line 2 is not valid TOML");
    }
}
