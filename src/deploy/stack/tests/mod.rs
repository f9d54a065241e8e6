//! Tests of whole conversions. `tests/netns/runtimes/stacks.rs` lets Docker and Compose judge the same files.

mod merge;
mod names;
mod ports;
mod services;
mod traefik;
mod variables;

use super::*;

/// Converts the stack `shop`, with these variables.
fn convert(file: &[u8], deployment: &Deployment) -> Result<Converted, StackError> {
    convert_files(Files { contents: &[file], stem: "", read: &|_| None }, deployment)
}

fn convert_with(text: &str, variables: &[(&str, &str)]) -> Result<Converted, StackError> {
    let environment =
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    convert(text.as_bytes(), &Deployment { name: "shop".parse().ok(), environment, ..Deployment::default() })
}

fn stack(text: &str) -> Converted {
    convert_with(text, &[]).unwrap()
}

/// A stack with the service `web`, which has these settings.
fn with_web(settings: &str) -> String {
    format!("services: {{web: {{image: nginx, {settings}}}}}\n")
}

fn web(settings: &str) -> Converted {
    stack(&with_web(settings))
}

fn yaml(text: &str) -> Value {
    yaml::read(text.as_bytes()).unwrap()
}

impl Converted {
    /// What the printed file has at a path such as `services/web/image`.
    fn at(&self, path: &str) -> Value {
        let file = yaml(&self.to_string());
        path.split('/').try_fold(&file, Value::get).cloned().unwrap_or_default()
    }

    fn web(&self, path: &str) -> Value {
        self.at(&format!("services/web/{path}"))
    }

    fn remarks_on(&self, text: &str) -> bool {
        self.remarks.iter().any(|remark| remark.contains(text))
    }
}

/// Docker's example application for Swarm, with the features that other stacks use.
#[test]
fn a_stack_becomes_a_compose_file_with_labels() {
    let deployment = Deployment { name: "voting".parse().ok(), ..Deployment::default() };
    insta::assert_snapshot!("example", convert(include_bytes!("example.yml"), &deployment).unwrap());
}

#[test]
fn values_keep_their_meaning() {
    insta::assert_snapshot!("spelling", stack(include_str!("spelling.yml")));
}

#[test]
fn what_is_no_stack_is_refused() {
    for text in ["", "[]", "services:", "services: [web]", "version: '3'", "services:\n  web: nginx"] {
        let error = convert_with(text, &[]).unwrap_err().to_string();
        assert!(
            error.contains("there is no list of services") || error.contains("has no settings"),
            "{error}"
        );
    }
    assert!(convert_with("\nservices: {", &[]).unwrap_err().to_string().starts_with("line 2: "));
}

#[test]
fn no_text_of_the_file_escapes_from_a_comment_or_a_shell_word() {
    let networks = r#"networks: {default: {labels: {a: "it's $$(x)", b: "1\nimage: x"}}}"#;
    let converted = stack(&(with_web(r#"deploy: {"c\u2028d: e": 1}"#) + networks));
    assert_eq!(converted.commands, [r"overlayctl network create shop_default --label 'a=it'\''s $(x)'"]);
    let text = converted.to_string();
    let (comments, _) = text.split_once("\n\n").unwrap();
    assert!(comments.split(['\n', '\u{2028}']).all(|line| line.starts_with('#')), "{comments}");
}
