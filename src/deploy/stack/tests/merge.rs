//! Several files. `base.yml` and `override.yml` have what Docker and Compose can compare.

use super::*;

/// Converts the stack `shop`. The only other file is `a.env`.
fn merged(files: &[&str], variables: &[(&str, &str)]) -> Result<Converted, StackError> {
    let environment =
        variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let contents: Vec<&[u8]> = files.iter().map(|file| file.as_bytes()).collect();
    let read = |file: &str| (file == "a.env").then(|| "\u{feff}A=ab$cd\r\n# B=1\r\n  C=\r\n".into());
    let deployment = Deployment { name: "shop".parse().ok(), environment, ..Deployment::default() };
    convert_files(Files { contents: &contents, stem: "", read: &read }, &deployment)
}

fn web_of(base: &str, next: &str) -> Converted {
    merged(&[&with_web(base), &format!("services: {{web: {{{next}}}}}")], &[]).unwrap()
}

#[test]
fn files_are_merged_as_docker_merges_them() {
    let files = [include_str!("base.yml"), include_str!("override.yml")];
    insta::assert_snapshot!("merged", merged(&files, &[]).unwrap());
}

#[test]
fn a_later_port_takes_the_published_port_of_an_earlier_one() {
    for (base, next, expected) in [
        ("'${PORT:-8080}:80'", "443:443", "${PORT:-8080}:80,443:443"),
        ("'${PORT:-8080}:80'", "{published: 8080, target: 81}", "8080:81"),
        ("'${A}:80'", "'${B}:80'", "${A}:80,${B}:80"),
        ("53:53, 53:53/udp", "", "53:53/udp"),
        (
            "9000-9009:8000-8009",
            "9001:1, 9005-9006:2",
            "9000:8000,9002-9004:8002-8004,9007-9009:8007-8009,9001:1,9005:2,9006:2",
        ),
        ("9001:1, 9010:1", "9000-9009:8000-8009", "9010:1,9000-9009:8000-8009"),
    ] {
        let converted = web_of(&format!("ports: [{base}]"), &format!("ports: [{next}]"));
        assert_eq!(converted.web("labels/overlay.publish"), expected.into(), "{base} and {next}");
    }
    assert!(web_of("ports: [53:53, 53:53/udp]", "").remarks_on("the published port of 53:53"));
}

#[test]
fn a_later_env_file_overrides_the_environment_and_stays_a_file() {
    let converted = web_of("environment: [A=1, B=2, C=3], env_file: base.env", "env_file: [a.env]");
    assert_eq!(converted.web("environment"), yaml("{B: '2', C: '3'}"));
    assert_eq!(
        converted.web("env_file"),
        yaml("[{path: base.env, format: raw}, {path: a.env, format: raw}]")
    );
    assert_eq!(converted.remarks, [""; 0]);

    assert_eq!(web_of("env_file: a.env", "environment: [A=, D=4]").web("environment"), yaml("D: '4'"));
    assert!(web_of("environment: [A=1]", "env_file: lost.env").remarks_on("cannot read lost.env"));
}

#[test]
fn an_empty_variable_overrides_nothing_until_it_has_a_value() {
    let files = [
        &with_web("user: www, environment: {A: a$$, B: b}, read_only: true"),
        "services: {web: {user: $U, environment: [A=$X, B], read_only: '${R:-false}'}}",
    ];
    let converted = merged(&files, &[]).unwrap();
    assert_eq!(converted.web("user"), "${U:-www}".into());
    assert_eq!(converted.web("environment"), yaml("{A: '${X:-a$$}', B: '${B:-b}'}"));
    assert_eq!(converted.web("read_only"), true.into());
    assert_eq!(merged(&files, &[("U", "root")]).unwrap().web("user"), "$U".into());
}

#[test]
fn an_error_names_its_file() {
    let web = with_web("");
    for (second, file) in [
        ("services: {", Some(1)),
        ("", Some(1)),
        ("networks: [a]", Some(1)),
        ("services: {web: a}", Some(1)),
        ("services: {web: {networks: [a]}}", None),
    ] {
        assert_eq!(merged(&[&web, second], &[]).unwrap_err().file(), file, "{second}");
    }
    assert!(merged(&[web.as_str(); MAX_FILES], &[]).is_ok());
    assert!(
        merged(&[web.as_str(); MAX_FILES + 1], &[]).unwrap_err().to_string().contains("at most 16 files")
    );
}
