//! Properties of the term codec, of the mapping to stored values, and of lists as Erlang sees them.

use crate::api::lists::{characters, read_part};
use crate::api::operation::{Outcome, Part};
use crate::erlang::term::{COMPRESSED, DEPTH_MAX, Term, VERSION, Writer, canonical};
use crate::erlang::value::{Decoder, NonFinite, encoded_bytes_max, write_value};
use num_bigint::BigInt;
use proptest::collection::vec;
use proptest::prelude::*;
use store::{Data, Value};

/// Encoded terms, with the alternative tags that Java and Erlang use.
fn any_term() -> impl Strategy<Value = Vec<u8>> {
    fn term(write: impl FnOnce(&mut Writer) -> &mut Writer) -> Vec<u8> {
        write(&mut Writer::default()).0.clone()
    }
    let leaf = prop_oneof![
        (-2..300).prop_map(|n| term(|t| t.integer(n))),
        any::<i128>().prop_map(|n| term(|t| t.integer(n))),
        (-1e300..1e300).prop_map(|f| term(|t| t.float(f))),
        "true|null|array|[a-zß€]{0,3}".prop_map(|name| term(|t| t.atom(&name))),
        "false|[a-z]{2}".prop_map(|name| [&[100, 0, name.len().to_le_bytes()[0]], name.as_bytes()].concat()),
        "(?s).{0,4}|[\0-ÿ]{0,4}".prop_map(|text| term(|t| t.string(&text))),
        vec(any::<u8>(), 0..4).prop_map(|bytes| term(|t| t.binary(&bytes))),
        Just(term(|t| t.pid("a@b", 1, 2))),
    ];
    leaf.prop_recursive(4, 32, 4, |inner| {
        let list = |parts: &[Vec<u8>]| term(|t| t.list(parts.len(), parts, |t, part| _ = t.raw(part)));
        let members = proptest::collection::btree_map("[a-c]|erlang_term", inner.clone(), 0..3);
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(move |parts| list(&parts)),
            vec(inner.clone(), 0..4).prop_map(move |parts| term(|t| t.tagged("array").raw(&list(&parts)))),
            vec(inner.clone(), 0..4).prop_map(|parts| term(|t| t.tuple(parts.len()).raw(&parts.concat()))),
            inner.clone().prop_map(|head| term(|t| t.begin_list(1).raw(&head).atom("tail"))),
            (inner.clone(), inner).prop_map(|(key, value)| [&[116, 0, 0, 0, 1], &key[..], &value].concat()),
            members.prop_map(|members| term(|t| {
                t.tagged("struct").list(members.len(), &members, |t, (name, member)| {
                    _ = t.tuple(2).string(name).raw(member)
                })
            })),
        ]
    })
}

fn parse(bytes: &[u8]) -> Term<'_> {
    Term::parse(bytes).expect("a valid term")
}

fn stored(bytes: &[u8]) -> Value {
    Decoder::new(Default::default(), 0).value(parse(bytes)).expect("within the limits")
}

fn sent(value: &Value) -> Vec<u8> {
    let mut out = Writer::default();
    write_value(&mut out, value, NonFinite::Atoms);
    out.0
}

fn packed(term: &[u8], announced: usize) -> Vec<u8> {
    let size = u32::try_from(announced).expect("a short term").to_be_bytes();
    let external =
        [&[VERSION, COMPRESSED][..], &size, &miniz_oxide::deflate::compress_to_vec_zlib(term, 1)].concat();
    Writer::default().binary(&external).0.clone()
}

/// Walks one element at a time from the start, which is first moved into the list if the walk leads there.
fn sublist_model(length: i64, start: i64, walk: i64) -> Vec<i64> {
    let start = if start < 0 { length + start + 1 } else { start };
    let start = if walk < 0 { start.min(length) } else { start.max(1) };
    (0..walk.abs())
        .map(|step| start + step * walk.signum())
        .take_while(|index| (1..=length).contains(index))
        .collect()
}

proptest! {
    #[test]
    fn a_term_is_read_as_it_was_written(term in any_term()) {
        let value = stored(&term);
        let again = sent(&value);
        prop_assert_eq!(canonical(parse(&again)), canonical(parse(&term)));
        prop_assert!(again.len() <= encoded_bytes_max(&value));
        prop_assert_eq!(Value::try_from_bytes(value.as_bytes()), Ok(value));
    }

    #[test]
    fn a_truncated_or_extended_term_is_refused(term in any_term(), cut: prop::sample::Index) {
        prop_assert!(Term::parse(&term[..cut.index(term.len())]).is_none());
        prop_assert!(Term::parse(&[&term[..], &[106]].concat()).is_none());
    }

    #[test]
    fn damaged_terms_violate_no_contract(mut term in any_term(), changes in vec(any::<(prop::sample::Index, u8)>(), 0..3)) {
        for (at, byte) in changes {
            *at.get_mut(&mut term) = byte;
        }
        crate::erlang::fuzz(&Default::default(), &term);
    }

    #[test]
    fn a_compressed_term_must_have_its_announced_size_and_fit_the_limit(term in any_term()) {
        let unpack = |announced, limit| Decoder::new(Default::default(), limit).unpack(parse(&packed(&term, announced)), Decoder::value).ok();
        prop_assert_eq!(unpack(term.len(), term.len()), Some(stored(&term)));
        prop_assert_eq!(unpack(term.len(), term.len() - 1), None);
        prop_assert_eq!(unpack(term.len() - 1, 1 << 20), None);
        prop_assert_eq!(unpack(term.len() + 1, 1 << 20), None);
    }

    #[test]
    fn sublists_follow_the_model(length in prop_oneof![8 => 0..6i64, 1 => 2040..2060i64], start in -8..8i64, walk in prop_oneof![-8..8i64, -3000..-1000i64]) {
        prop_assume!(start != 0);
        let text = |indexes: &[i64]| indexes.iter().filter_map(|i| char::from_u32(u32::try_from(*i).ok()?)).collect::<String>();
        let (all, expected) = (text(&(1..=length).collect::<Vec<_>>()), text(&sublist_model(length, start, walk)));
        let (part, length) = (Part::Sublist { start, length: walk }, all.chars().count());
        prop_assert_eq!(read_part(&Value::string(&all), part), Outcome::Part { value: Value::string(&expected), length });
        prop_assert_eq!(read_part(&characters(&all), part), Outcome::Part { value: characters(&expected), length });
    }
}

#[test]
fn strings_are_told_from_lists_by_their_form() {
    let list =
        |codes: &[u32]| Writer::default().list(codes.len(), codes, |t, code| _ = t.integer(*code)).0.clone();
    let string = |text: &str| Writer::default().string(text).0.clone();
    for text in ["", "AB", "grüß", "10 €\n", &"x".repeat(70_000)] {
        assert_eq!(stored(&string(text)), Value::string(text));
    }
    for codes in [&[65, 66][..], &[1, 1000], &[0xd800]] {
        let integers = codes.iter().map(|code| Data::Int(BigInt::from(*code)));
        assert_eq!(stored(&list(codes)).decode(), Data::List(integers.collect()));
    }
    assert_eq!(stored(&string("\0a")), characters("\0a"));
}

#[test]
fn nesting_is_limited_as_in_the_store() {
    let nested =
        |depth: usize| [[108, 0, 0, 0, 1].repeat(depth), vec![109, 0, 0, 0, 0], vec![106; depth]].concat();
    assert!(Decoder::new(Default::default(), 0).value(parse(&nested(DEPTH_MAX))).is_ok());
    for depth in [DEPTH_MAX + 1, 5000] {
        assert!(Decoder::new(Default::default(), 0).value(parse(&nested(depth))).is_err());
    }
}

#[test]
fn what_erlang_cannot_read_is_not_sent_to_it() {
    let wrapper = Data::Object([("erlang_term".to_owned(), Data::Bytes(vec![VERSION, 255]))].into());
    let as_object = Writer::default()
        .tagged("struct")
        .begin_list(1)
        .tuple(2)
        .string("erlang_term")
        .binary(&[VERSION, 255])
        .nil()
        .0
        .clone();
    assert_eq!(sent(&Value::encode(&wrapper)), as_object);
    assert!(parse(&sent(&Value::encode(&Data::Double(f64::NEG_INFINITY)))).is_atom("-Infinity"));
}
