//! Random values that one client writes, and all clients read.
//!
//! The drivers exchange a value as words, which owe nothing to JSON or to a client's conversions:
//!
//! | word | value |
//! |---|---|
//! | `null`, `true`, `false` | itself |
//! | `iDIGITS` | an integer |
//! | `dBITS` | the double with these bits, in decimal |
//! | `sHEX`, `bHEX` | a string or bytes |
//! | `lCOUNT` | a list of the following values |
//! | `oCOUNT` | an object of the following strings and values, ordered by name |

use super::driver::{Driver, Language};
use super::site::Site;
use client::Data;
use harness::Res;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const CASES: u64 = 400;
const DEPTH_MAX: u32 = 3;
/// Each has a meaning in some encoding.
const TEXTS: [&str; 12] = [
    "",
    "$bytes",
    "$hex",
    "$serde_json::private::Number",
    "aGVsbG8=",
    "NaN",
    "1",
    "null",
    "\0\"\\\n<&\u{7f}",
    "\u{feff}\u{2028}\u{fffd}",
    "\\ufffd",
    "é😀",
];
const DOUBLES: [f64; 10] = [0.0, -0.0, 1.0, 0.1, 1e16, 1e21, 5e-324, f64::MAX, f64::NEG_INFINITY, f64::NAN];

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

pub(super) fn to_words(data: &Data) -> String {
    match data {
        Data::Null => "null".to_owned(),
        Data::Bool(flag) => flag.to_string(),
        Data::Int(number) => format!("i{number}"),
        Data::Double(number) => format!("d{}", number.to_bits()),
        Data::String(text) => format!("s{}", hex(text.as_bytes())),
        Data::Bytes(bytes) => format!("b{}", hex(bytes)),
        Data::List(list) => {
            list.iter().fold(format!("l{}", list.len()), |words, each| words + " " + &to_words(each))
        }
        Data::Object(members) => {
            members.iter().fold(format!("o{}", members.len()), |words, (name, member)| {
                format!("{words} s{} {}", hex(name.as_bytes()), to_words(member))
            })
        }
    }
}

pub(super) fn from_words(words: &mut std::slice::Iter<'_, &str>) -> Option<Data> {
    let word = *words.next()?;
    let (kind, rest) = word.split_at_checked(1)?;
    let bytes = || -> Option<Vec<u8>> {
        (0..rest.len()).step_by(2).map(|at| u8::from_str_radix(rest.get(at..at + 2)?, 16).ok()).collect()
    };
    let member = |words: &mut _| {
        let Data::String(name) = from_words(words)? else { return None };
        Some((name, from_words(words)?))
    };
    Some(match kind {
        "n" => Data::Null,
        "t" | "f" => Data::Bool(word == "true"),
        "i" => Data::Int(rest.parse().ok()?),
        "d" => Data::Double(f64::from_bits(rest.parse().ok()?)),
        "s" => Data::String(String::from_utf8(bytes()?).ok()?),
        "b" => Data::Bytes(bytes()?),
        "l" => {
            Data::List((0..rest.parse::<usize>().ok()?).map(|_| from_words(words)).collect::<Option<_>>()?)
        }
        _ => Data::Object((0..rest.parse::<usize>().ok()?).map(|_| member(words)).collect::<Option<_>>()?),
    })
}

fn text(random: &mut SmallRng) -> String {
    if random.random() {
        return TEXTS[random.random_range(0..TEXTS.len())].to_owned();
    }
    (0..random.random_range(0..6)).map(|_| random.random::<char>()).collect()
}

fn value(random: &mut SmallRng, depth: u32) -> Data {
    let count = random.random_range(0..5);
    match random.random_range(0..if depth < DEPTH_MAX { 12 } else { 8 }) {
        0 => [Data::Null, Data::Bool(false), Data::Bool(true)][count % 3].clone(),
        1 => Data::Int((random.random::<i64>() >> random.random_range(0..64)).into()),
        2 => {
            // Near a power of two, an integer changes its encoding.
            let power = 1_i128 << [53, 63, 64, 71, 126][count];
            Data::Int(
                (if random.random() { power } else { -power } + random.random_range(-1_i128..=1)).into(),
            )
        }
        3 => Data::Double(DOUBLES[random.random_range(0..DOUBLES.len())]),
        4 => {
            let number = f64::from_bits(random.random());
            // All NaNs are stored as the same one.
            Data::Double(if number.is_nan() { f64::NAN } else { number })
        }
        5 => Data::String(text(random)),
        6 => {
            // Python sends an integer of more than 600 digits in hexadecimal.
            let digits: String = (0..=count * 200).map(|_| random.random_range('1'..='9')).collect();
            Data::Int(
                format!("{}{digits}", if random.random() { "-" } else { "" }).parse().expect("it has digits"),
            )
        }
        7 => Data::Bytes((0..count).map(|_| random.random()).collect()),
        8 | 9 => Data::List((0..count).map(|_| value(random, depth + 1)).collect()),
        _ => Data::Object((0..count).map(|_| (text(random), value(random, depth + 1))).collect()),
    }
}

/// The reference of the Python client names the values that JSON cannot carry.
fn fits_json(data: &Data) -> bool {
    match data {
        Data::Double(number) => number.is_finite(),
        Data::List(list) => list.iter().all(fits_json),
        Data::Object(members) => {
            let is_tag = members.first_key_value().is_some_and(|(name, member)| match name.as_str() {
                "$bytes" | "$hex" => members.len() == 1 && matches!(member, Data::String(_)),
                name => name == "$serde_json::private::Number",
            });
            !is_tag && members.values().all(fits_json)
        }
        Data::Null | Data::Bool(_) | Data::Int(_) | Data::String(_) | Data::Bytes(_) => true,
    }
}

pub(crate) fn run() -> Res<()> {
    let site = Site::start(&[])?;
    let start = |language| Driver::start(language, &site.endpoints(), None);
    let mut drivers =
        [Language::Rust, Language::Go, Language::Python].map(start).into_iter().collect::<Res<Vec<_>>>()?;
    for seed in 0..CASES {
        let data = value(&mut SmallRng::seed_from_u64(seed), 0);
        let (words, drivers) = (to_words(&data), &mut drivers[..if fits_json(&data) { 3 } else { 2 }]);
        for writer in 0..drivers.len() {
            let key = format!("{:?}/{seed}", drivers[writer].language);
            drivers[writer].expect(&format!("put {key} {words}"), "")?;
            for reader in &mut *drivers {
                reader
                    .expect(&format!("value {key}"), &words)
                    .map_err(|e| format!("{:?}: {e}", reader.language))?;
            }
        }
    }
    Ok(())
}
