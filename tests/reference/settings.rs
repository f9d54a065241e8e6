//! Makes `docs/reference/settings.md` from the table of settings.

use clap::Command;
use overlay_core::config::{Config, FlowTimeouts, Setting};
use serde_json::Value;

const INTRODUCTION: &str = "\
<!-- `make reference` writes this file from src/core/config/table.rs. -->
# Settings

The agent reads `/etc/overlay/overlayd.toml`, or the file in `--config`. Every setting is optional. Changes take effect when the
agent restarts. A [flag of `overlayd`](overlayd.md), or its environment variable, overrides the file.

In settings, flags, labels and manifests, a time is a number of seconds or has units: `30`, `\"30s\"`, `\"1m30s\"`, `\"2min\"`, `\"5d\"`, `\"1w\"`.

| setting | default | meaning | flag |
|---|---|---|---|
";

const IDLE: &str = "
## Idle timeouts

The table `[idle]` says after how many seconds without packets a node forgets a flow. The timeouts apply to services and policies.

| setting | default | flow |
|---|---|---|
";

/// Checks the page of the settings. `overlayd` is the agent's command line.
///
/// # Panics
/// The page is not current.
pub fn check_settings(overlayd: &Command) {
    let mut page = INTRODUCTION.to_owned();
    page.extend(Config::settings().iter().map(|it| format!("{} {} |\n", row(it), flag(overlayd, it.key))));
    page += IDLE;
    page.extend(FlowTimeouts::settings().iter().map(|it| row(it) + "\n"));
    crate::check_files("docs/reference", "settings", &[("settings.md".to_owned(), page)].into());
}

fn row(Setting { key, description, default, default_text, .. }: &Setting) -> String {
    let default = default_text.map(str::to_owned).unwrap_or_else(|| match default {
        Value::Null => "none".to_owned(),
        Value::Array(items) if items.is_empty() => "none".to_owned(),
        Value::Object(_) => "a table".to_owned(),
        value => format!("`{value}`"),
    });
    format!("| `{key}` | {default} | {description} |")
}

fn flag(overlayd: &Command, key: &str) -> String {
    let Some(flag) = overlayd.get_arguments().find(|flag| flag.get_id() == key) else { return String::new() };
    let variable = flag.get_env().map(|name| format!(", `{}`", name.display())).unwrap_or_default();
    format!("`--{}`{variable}", flag.get_long().unwrap_or_default())
}
