use proptest::prelude::*;

use super::*;

fn value(text: &str) -> Value {
    read(text.as_bytes()).unwrap()
}

#[test]
fn the_way_an_editor_saves_a_file_changes_nothing() {
    let text = "# größe\na:\n  - ä\n  - |\n    b\n    c\n";
    let crlf = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for file in [
        crlf.clone().into_bytes(),
        crlf.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        crlf.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.replace('\n', "\r").into_bytes(),
        text.replace('\n', "\u{85}").into_bytes(),
        format!("%YAML 1.1\n---\n{text}...\n---\nb: c").into_bytes(),
        "{\n\t\"a\": [\"\\u00e4\", \"b\\nc\\n\"]\n}".into(),
    ] {
        assert_eq!(read(&file), Ok(value(text)), "{file:?}");
    }
    assert_eq!(read(b"a: b\n# gr\xf6\xdfe").unwrap_err().to_string(), "line 2 is not valid UTF-8");
}

#[test]
fn what_only_docker_reads_is_read() {
    for (lax, strict) in [("a:\n  b: [c,\nd]\n  e: 'f\ng'", "a: {b: [c, d], e: f g}"), ("a: |\n  b", "a: b")]
    {
        assert_eq!(value(lax), value(strict), "{lax}");
    }
    for wrong in ["a:\n\tb: c", "a: b\na: c", "a: *b", "a: &b [*b]", "<<: a", "[a]: b"] {
        assert!(read(wrong.as_bytes()).unwrap_err().to_string().starts_with("line "), "{wrong}");
    }
}

#[test]
fn a_slip_that_docker_overlooks_is_refused_with_its_line_and_a_hint_that_works() {
    for (slip, hint, mended) in [
        ("a:\n  b: 'c'#d", "space before the #", "a:\n  b: 'c' #d"),
        ("a:\n  b: [cat, -]", "dash in quotes", "a:\n  b: [cat, \"-\"]"),
        ("a: [\n\tb]", "with spaces", "a: [\n  b]"),
    ] {
        let error = read(slip.as_bytes()).unwrap_err();
        assert!(error.cause.starts_with("line 2: ") && error.hint.unwrap().contains(hint), "{error:?}");
        value(mended);
    }
}

#[test]
fn merge_keys_are_expanded_at_every_level() {
    let file = value("a: &a {x: a, y: a}\nb: &b {<<: *a, x: b}\nc: {z: c, <<: [*b, {y: d, z: d}], '<<': e}");
    assert_eq!(file.get("c"), Some(&value("{x: b, y: a, z: c, '<<': e}")));
}

#[test]
fn a_file_past_a_limit_is_refused() {
    let aliases = |anchor: String| format!("a: &a {anchor}\nb: [{}]", "*a, ".repeat(5000));
    let chain: String = (1..100).map(|n| format!("a{n}: &a{n} [*a{}]\n", n - 1)).collect();
    for (text, cause) in [
        ("[".repeat(100_000), "64 levels"),
        ("- ".repeat(100_000), "64 levels"),
        (format!("a0: &a0 a\n{chain}"), "64 levels"),
        ("#".repeat(MAX_FILE_BYTES + 1), "2 MiB"),
        (aliases(format!("[{}]", "a, ".repeat(1000))), "200000 values"),
        (aliases("a".repeat(1000)), "4 MiB"),
    ] {
        let error = read(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        "[-a0.:#'\"\\\\ \n\t<$/\u{85}\u{2028}]{0,6}",
        "(null|No|1e3|2024_01|2024-02-01|~|<<|---)",
        ".{0,4}"
    ]
}

fn any_value() -> impl Strategy<Value = Value> {
    let leaf =
        prop_oneof![Just(Value::Null), Just(Value::Literal("0x1F".to_owned())), text().prop_map(Value::Text)];
    leaf.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::List),
            prop::collection::vec((text(), inner), 0..3)
                .prop_map(|entries| Value::Map(Map::from_iter(entries))),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn what_is_written_is_read_again(key in prop_oneof![text(), "a{1001}"], value in any_value()) {
        let map = Map::from([(key, value)]);
        prop_assert_eq!(read(write(&map).as_bytes()), Ok(Value::Map(map)));
    }
}
