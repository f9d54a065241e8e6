//! Writes Rust code that uses each recorded name of `overlay::api`, for `names.rs`. A name that is gone does not compile.

use std::path::Path;
use std::{env, fs, io};

const PREFIX: &str = "overlay::api::";

/// The generic functions, which compile only with arguments. `any()` has whatever type is needed.
const CALLS: &[(&str, &str)] = &[
    ("ApiError::hint", r#"any(), """#),
    ("ApiError::new", r#"any(), """#),
    ("EndpointAttach::new", r#""", "", any()"#),
    ("Event::new", r#"0, any(), """#),
    ("FloatingMove::to", r#""""#),
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=recorded");
    let mut uses = Vec::new();
    for list in fs::read_dir("recorded")? {
        let list = fs::read_to_string(list?.path())?;
        let names = list.lines().filter_map(|line| Some((line, line.strip_prefix(PREFIX)?)));
        uses.extend(names.map(|(line, name)| format!("{{ {} }},\n", usage(line, name))));
    }
    uses.sort();
    let folder = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&folder).join("names.rs"), format!("[\n{}]", uses.concat()))
}

/// Code that compiles only if the name exists. Its value is the line, with today's value if the line has one.
fn usage(line: &str, name: &str) -> String {
    let statement = if let Some((name, _)) = name.split_once(" = ") {
        // A row of a table, such as `ErrorCode::http_status(Conflict)`, or a constant.
        let value = name.split_once("::").map_or(name.to_owned(), |(owner, call)| {
            format!("{owner}::{}", call.replace('(', &format!("({PREFIX}{owner}::")))
        });
        return format!("format!(\"{PREFIX}{name} = {{}}\", {PREFIX}{value})");
    } else if let Some((route, its_type)) = line.split_once(": ") {
        format!(
            "use std::net::*; use serde_json::Value; use {PREFIX}{{*, former::*, http::*, model::*}}; let _: {its_type} = {route};"
        )
    } else if let Some((owner, field)) = name.split_once('.') {
        format!("let _ = |it: &{PREFIX}{owner}| {{ let _ = &it.{field}; }};")
    } else if let Some((owner, member)) = name.split_once("::") {
        match member.as_bytes() {
            [b'A'..=b'Z', rest @ ..] if rest.iter().any(u8::is_ascii_lowercase) => {
                format!("let _ = |it: &{PREFIX}{owner}| matches!(it, {line} {{ .. }});")
            }
            _ => match CALLS.iter().find(|(function, _)| *function == name) {
                Some((_, arguments)) => format!("let _ = || {line}({arguments});"),
                None => format!("let _ = {line};"),
            },
        }
    } else {
        format!("use {line} as _;")
    };
    format!("{statement} String::from({line:?})")
}
