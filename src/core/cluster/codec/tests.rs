use std::collections::BTreeMap;
use std::net::SocketAddr;

use proptest::prelude::*;
use serde::Deserialize;

use super::*;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Old {
    id: [u8; 2],
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct New {
    id: [u8; 2],
    #[serde(default)]
    note: Option<String>,
}

#[test]
fn fields_can_be_added() {
    let old = encode(&Old { id: [1, 255] }).unwrap();
    assert_eq!(old, [&[0x81, 0xa2][..], b"id", &[0xc4, 2, 1, 255]].concat());
    assert_eq!(decode::<New>(&old).unwrap(), New { id: [1, 255], note: None });
    let new = encode(&New { id: [1, 255], note: Some("new".to_owned()) }).unwrap();
    assert_eq!(decode::<Old>(&new).unwrap(), Old { id: [1, 255] });
}

/// It has every shape of serde's data model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Any {
    Unit,
    Numbers(u64, i64, u128, i128, f32, f64),
    Small { flag: bool, letter: char, pair: (u8, u8), nothing: (), marker: Mark },
    Text(Option<String>),
    Bytes(Vec<u8>, Vec<Option<u8>>),
    Address(SocketAddr),
    Untagged(Untagged),
    List(Vec<Self>),
    Map(BTreeMap<i16, Self>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Mark;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u32),
    Named { names: Vec<String> },
}

fn any_value() -> impl Strategy<Value = Any> {
    use prop::collection::{btree_map, vec};
    let of_any_width = || (any::<i64>(), 0..64_u32).prop_map(|(number, shift)| number >> shift);
    let leaf = prop_oneof![
        Just(Any::Unit),
        (of_any_width(), of_any_width(), any::<(u128, i128, i16)>())
            .prop_map(|(a, b, (c, d, e))| Any::Numbers(a.unsigned_abs(), b, c, d, e.into(), e.into())),
        any::<(bool, char, (u8, u8))>().prop_map(|(flag, letter, pair)| Any::Small {
            flag,
            letter,
            pair,
            nothing: (),
            marker: Mark
        }),
        prop::option::of(".{0,300}").prop_map(Any::Text),
        (vec(any::<u8>(), 0..300), vec(any::<Option<u8>>(), 0..20)).prop_map(|(a, b)| Any::Bytes(a, b)),
        any::<(std::net::IpAddr, u16)>().prop_map(|ends| Any::Address(ends.into())),
        any::<u32>().prop_map(|number| Any::Untagged(Untagged::Number(number))),
        vec(".{0,3}", 1..3).prop_map(|names| Any::Untagged(Untagged::Named { names })),
    ];
    leaf.prop_recursive(3, 40, 20, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..20).prop_map(Any::List),
            btree_map(any::<i16>(), inner, 0..20).prop_map(Any::Map)
        ]
    })
}

proptest! {
    #[test]
    fn what_is_written_is_read_and_can_be_skipped(value in any_value()) {
        prop_assert_eq!(&decode_exact::<Any>(&encode(&value).unwrap()).unwrap(), &value);
        #[derive(Serialize)]
        struct Later {
            before: Any,
            id: [u8; 2],
        }
        let later = encode(&Later { before: value, id: [1, 2] }).unwrap();
        prop_assert_eq!(decode::<Old>(&later).unwrap(), Old { id: [1, 2] });
        let refusal = decode_exact::<Old>(&later).unwrap_err().to_string();
        prop_assert_eq!(refusal, "the field before needs a later version of overlayd");
    }

    #[test]
    fn bytes_that_end_early_are_refused(value in any_value(), at: prop::sample::Index) {
        let bytes = encode(&value).unwrap();
        prop_assert!(decode::<Any>(&bytes[..at.index(bytes.len())]).is_err());
    }
}

#[test]
fn endless_nesting_does_not_overflow_the_stack() {
    let lists = [&[0x81, 0xa4][..], b"List", &[0x91]].concat().repeat(100_000);
    let unknown = [&[0x81, 0xa1, b'x'][..], &[0x91; 100_000]].concat();
    let check = move || {
        let errors =
            [decode::<Any>(&lists).err(), decode_exact::<Any>(&lists).err(), decode::<Old>(&unknown).err()];
        for error in errors {
            assert_eq!(error.unwrap().to_string(), DecodeError::DepthLimitExceeded.to_string());
        }
        decode_exact::<Old>(&unknown).unwrap_err();
    };
    // The agent's threads have twice as much.
    std::thread::Builder::new().stack_size(1 << 20).spawn(check).unwrap().join().unwrap();
}

#[test]
fn a_length_alone_takes_no_memory() {
    // To reserve room for four billion of these would abort the process.
    type Large = [[u128; 32]; 32];
    let claim = |marker: u8| [marker, 0xff, 0xff, 0xff, 0xff];
    decode::<Vec<Large>>(&claim(0xdd)).unwrap_err();
    decode::<std::collections::HashMap<u8, Large>>(&claim(0xdf)).unwrap_err();
    decode::<String>(&claim(0xdb)).unwrap_err();
    decode::<Vec<u8>>(&claim(0xc6)).unwrap_err();
}
