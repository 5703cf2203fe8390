//! Fuzzes the decoder that `DECODER` names. `docs/design/testing.md` has the command.
//!
//! Collecting coverage takes longer than most decoders take to run. So each libFuzzer input is expanded into
//! [`INPUTS`] inputs: itself, and mutations seeded by its first bytes. If one of them reaches new code,
//! libFuzzer keeps the input, which reproduces the same mutations.
//!
//! Each input must stay within the decoder's allocation bound. Short inputs cannot exceed it, so some are
//! also stretched: a part of the input is repeated, which turns one element of a list into thousands.
#![no_main]

use decoders::{ALL, Decoder};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use std::sync::LazyLock;

/// Decoder runs per libFuzzer input.
const INPUTS: usize = 32;
/// The length of the prefix that seeds the mutations.
const SEED_BYTES: usize = 2;
/// One in this many inputs is also stretched, by about `STRETCHED_BYTES`.
const STRETCHED_ONE_IN: usize = 32;
const STRETCHED_BYTES: usize = 32 << 10;
/// Bytes that are often significant to a decoder.
const SIGNS: &[u8] = b"\"\\{}[]:,;=#%$.+- \n\r\t0129aefknu/\0\x01\x7f\x80\xff";

static DECODER: LazyLock<(&str, Decoder)> = LazyLock::new(|| {
    decoders::prepare();
    let selected = std::env::var("DECODER").unwrap_or_default();
    let names: Vec<&str> = ALL.iter().map(|(name, _)| *name).collect();
    let found = ALL.iter().find(|(name, _)| *name == selected);
    *found.unwrap_or_else(|| panic!("DECODER must be one of {}", names.join(", ")))
});

/// Runs the decoder and asserts its allocation bound.
fn decode(bytes: &[u8]) {
    let (name, decoder) = *DECODER;
    let peak = allocation_counter::measure(|| decoder(bytes)).bytes_max;
    let bound = decoders::allocation_bytes_max(name, bytes.len());
    assert!(peak <= bound, "{} bytes allocate {peak}, the bound is {bound}", bytes.len());
}

/// The input, which is not empty, with one part repeated.
fn with_repetition(bytes: &[u8], rng: &mut ChaCha8Rng) -> Vec<u8> {
    let (before, rest) = bytes.split_at(below(rng, bytes.len()));
    let (part, after) = rest.split_at(1 + below(rng, rest.len()));
    [before, &part.repeat(STRETCHED_BYTES.div_ceil(part.len())), after].concat()
}

/// Returns a random number below `end`, or 0 if `end` is 0.
fn below(rng: &mut ChaCha8Rng, end: usize) -> usize {
    usize::try_from(rng.next_u32()).expect("an address has at least 32 bits") % end.max(1)
}

fn byte(rng: &mut ChaCha8Rng) -> u8 {
    rng.next_u32().to_le_bytes()[0]
}

fn change(bytes: &mut Vec<u8>, rng: &mut ChaCha8Rng) {
    let at = below(rng, bytes.len());
    match below(rng, 7) {
        0 if !bytes.is_empty() => bytes[at] = byte(rng),
        1 if !bytes.is_empty() => bytes[at] ^= 1 << below(rng, 8),
        2 if !bytes.is_empty() => bytes[at] = SIGNS[below(rng, SIGNS.len())],
        3 => {
            let end = at + below(rng, bytes.len() - at + 1);
            bytes.drain(at..end);
        }
        4 => {
            let end = at + below(rng, bytes.len() - at + 1);
            let to = below(rng, bytes.len() + 1);
            let part = bytes[at..end].to_vec();
            bytes.splice(to..to, part);
        }
        5 => bytes.insert(at, byte(rng)),
        _ => bytes.insert(at, SIGNS[below(rng, SIGNS.len())]),
    }
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let (seed, bytes) = input.split_at(input.len().min(SEED_BYTES));
    decode(bytes);
    let rng = &mut ChaCha8Rng::seed_from_u64(seed.iter().fold(1, |n, b| n << 8 | u64::from(*b)));
    let mut changed = Vec::new();
    for _ in 1..INPUTS {
        changed.clear();
        changed.extend_from_slice(bytes);
        for _ in 0..=below(rng, 3) {
            change(&mut changed, rng);
        }
        decode(&changed);
    }
    if !bytes.is_empty() && below(rng, STRETCHED_ONE_IN) == 0 {
        decode(&with_repetition(bytes, rng));
    }
});
