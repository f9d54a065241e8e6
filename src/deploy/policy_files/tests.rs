use super::*;
use crate::stack::{Deployment, Files, convert_files};

const DB: &str = "x-overlay-policies: {db: {for: service=db, in: [service=web]}}\n";

/// Checks the `files` of a project in `/p`, beside which there are `others`.
fn check(files: &[&str], others: &[(&str, &str)]) -> Result<Vec<String>, Hinted> {
    let named = |(place, text): (usize, &&str)| (format!("{place}.yaml"), text.as_bytes().to_vec());
    let variables = [("EMPTY", ""), ("BLANK", " "), ("SUB", "sub"), ("NET", "10.0.0.0/8")];
    let surroundings = Surroundings {
        folder: Path::new("/p"),
        read: &|path| {
            others.iter().find(|(name, _)| path == Path::new(name)).map(|(_, it)| it.as_bytes().to_vec())
        },
        config: &|| {
            let ports = serde_json::json!([{"published": "80"}, {"published": "81", "host_ip": "::1"}]);
            Some(serde_json::json!({"services": {"web": {"ports": ports}}}))
        },
        environment: &|| {
            Some(variables.iter().map(|(name, it)| ((*name).to_owned(), (*it).to_owned())).collect())
        },
    };
    check_project(&Vec::from_iter(files.iter().enumerate().map(named)), surroundings)
}

fn refusal(files: &[&str], others: &[(&str, &str)]) -> String {
    check(files, others).unwrap_err().to_string()
}

fn with_rules(rules: &str) -> String {
    format!("x-overlay-policies:\n  db:\n    in: {rules}\n")
}

#[test]
fn what_composes_output_hides_is_refused() {
    for (file, words) in [
        (with_rules("[project=blog,service=web]"), "0.yaml: line 3: x-overlay-policies.db.in: YAML reads"),
        (with_rules("[project=$SUB,service=web]"), "write \"project=sub,service=web\" in quotes"),
        (with_rules("[$NET except 10.0.0.1,10.0.0.2]"), "10.0.0.0/8 except 10.0.0.1,10.0.0.2"),
        (with_rules("['service=web $EMPTY']"), "the variable EMPTY has no value"),
        (with_rules("['service=web $BLANK']"), "the variable BLANK has no value"),
        (with_rules("['dns:*${UNSET}']"), "the variable UNSET has no value"),
        ("x-overlay-policies: {policies: {db: {in: [name=a,tag.b=c]}}}".to_owned(), "YAML reads"),
        (DB.replace("policies", "policy"), "x-overlay-policy: policies under this key"),
        (DB.replace("x-overlay-policies:", "x-overlay_polices: &unused"), "would be ignored"),
        (DB.replace("x-overlay-", ""), "under the top-level key `x-overlay-policies`"),
        (
            format!("services:\n  db:\n    profiles: [off]\n    {DB}"),
            "line 4: services.db.x-overlay-policies:",
        ),
        (format!("x-a: &a\n  {DB}services: {{db: {{<<: *a}}}}"), "services.db.x-overlay-policies:"),
        ("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy".to_owned(), "a Kubernetes NetworkPolicy"),
    ] {
        let error = refusal(&[&file], &[]);
        assert!(error.contains(words), "{file}: {error}");
    }
    for file in [
        &with_rules("[service=web,service=api]"),
        &with_rules("['service=web${EMPTY:-}', 'service=$SUB']"),
        "x-overlay-policy: &closed {for: all, in: []}\nx-overlay-policies: {db: *closed}",
        "x-policies: {web: &web [service=web]}\nx-overlay-policies: {db: {for: all, in: *web}}",
        "x-policy: {restart: always}\nservices: {overlay-policy: {command: [a=b,c=d]}}",
        "services: [",
    ] {
        assert_eq!(check(&[file], &[]), Ok(Vec::new()), "{file}");
    }
}

#[test]
fn a_later_file_closes_a_direction_only_with_composes_tag() {
    for rules in ["[]", "", "none", "!reset []"] {
        let later = with_rules(rules);
        assert!(refusal(&[DB, &later], &[]).contains("`in: !override []`"), "{rules}");
        assert!(refusal(&[&format!("{DB}---\n{later}")], &[]).contains("`in: !override []`"), "{rules}");
    }
    for rules in ["!override []", "!override [host]", "!reset null", "[host]"] {
        assert_eq!(check(&[DB, &with_rules(rules)], &[]), Ok(Vec::new()), "{rules}");
    }
}

#[test]
fn the_policies_of_included_and_extended_files_do_not_vanish() {
    let others = [
        ("/p/sub/a.yaml", "include: [{path: [a.yaml, deep/b.yaml]}]"),
        ("/p/sub/deep/b.yaml", DB),
        ("/p/base.yaml", "services: {base: {x-overlay-policies: {}}}"),
    ];
    let include = "include: ['${SUB}/a.yaml']\n";
    let extend = |file| format!("services: {{db: {{extends: {{file: {file}, service: base}}}}}}\n");
    assert!(refusal(&[include], &others).starts_with("/p/sub/deep/b.yaml: line 1: x-overlay-policies.db: "));
    assert!(refusal(&[include, &DB.replace("web", "api")], &others).contains("`include`"));
    assert_eq!(check(&[include, DB], &others), Ok(Vec::new()));
    assert!(refusal(&[&extend("sub/deep/b.yaml")], &others).contains("`extends`"));
    assert!(refusal(&[&extend("base.yaml")], &others).contains("services.base.x-overlay-policies"));
    assert_eq!(check(&["include: [$UNSET/a.yaml, 'oci://example.com/a']"], &others).unwrap().len(), 1);
}

#[test]
fn a_converted_stack_has_the_policies_of_all_its_files() {
    let convert = |later: &str| {
        let first = format!("services: {{db: {{image: db}}}}\n{DB}");
        let files = Files { contents: &[first.as_bytes(), later.as_bytes()], stem: "", read: &|_| None };
        convert_files(files, &Deployment::default()).map(|it| it.to_string()).map_err(|it| it.to_string())
    };
    let converted =
        convert("x-overlay-policy: &p {for: service=api, in: []}\nx-overlay-policies: {api: *p}").unwrap();
    assert!(converted.contains("for: service=db") && converted.contains("for: service=api"), "{converted}");
    assert_eq!(check(&[&converted], &[]), Ok(Vec::new()));
    for (later, words) in [
        (with_rules("[]"), "x-overlay-policies.db.in: an earlier file has another value"),
        (with_rules("[project=$P,service=web]"), "YAML reads"),
        (format!("services: {{}}\n---\n{DB}"), "first document"),
    ] {
        assert!(convert(&later).unwrap_err().contains(words), "{later}");
    }
}

#[test]
fn a_file_that_only_compose_reads_does_not_pass_unchecked() {
    let file = "services:\n  db:\n    ports: [\"${UNSET}:80:80\"]#private\n";
    assert!(refusal(&[file], &[]).contains("0.yaml: line 3: "));
}

#[test]
fn a_port_whose_restriction_is_empty_is_refused_if_compose_opens_it() {
    let file = |port: &str| format!("services:\n  web:\n    ports: [{port}]");
    for port in [
        "'${UNSET}:80:80'",
        "'$EMPTY:${PORT:-80}:80/udp'",
        "'[$EMPTY]:80-89:80-89'",
        "':80:80'",
        "{host_ip: '', published: 80}",
        "{mode: $EMPTY, published: 80}",
    ] {
        assert!(refusal(&[&file(port)], &[]).starts_with("0.yaml: line 3: services.web.ports: "), "{port}");
        assert!(
            refusal(&["include: [a.yaml]"], &[("/p/a.yaml", &file(port))]).contains("is empty"),
            "{port}"
        );
    }
    for port in [
        "80",
        "'80:80'",
        "'$SUB:80:80'",
        "'${UNSET:-}:80:80'",
        "'[::]:80:80'",
        "'$UNSET:81:80'",
        "'$UNSET:82:80'",
    ] {
        check(&[&file(port)], &[]).unwrap();
    }
}
