//! Erlang's external term format.
//!
//! A [`Term`] is a validated slice of the input, and is decoded one level at a time. No tree is built, so a
//! term needs no memory beyond its bytes.
//!
//! Invariants:
//! 1. Validation neither recurses nor allocates, whatever lengths the input announces.
//! 2. Code that recurses over a term stops at [`DEPTH_MAX`].

mod canonical;
mod writer;

pub use canonical::canonical;
pub use store::value::DEPTH_MAX;
pub use writer::Writer;

use num_bigint::{BigInt, Sign};
use std::borrow::Cow;

/// The first byte of an external term.
pub const VERSION: u8 = 131;
/// The maximum number of characters in an atom.
const ATOM_CHARACTERS_MAX: usize = 255;

const NEW_FLOAT: u8 = 70;
const BIT_BINARY: u8 = 77;
/// The tag of a term that is compressed with zlib. It may only follow [`VERSION`].
pub const COMPRESSED: u8 = 80;
const NEW_PID: u8 = 88;
const NEW_PORT: u8 = 89;
const NEWER_REFERENCE: u8 = 90;
const SMALL_INTEGER: u8 = 97;
const INTEGER: u8 = 98;
const TEXT_FLOAT: u8 = 99;
const ATOM: u8 = 100;
const REFERENCE: u8 = 101;
const PORT: u8 = 102;
const PID: u8 = 103;
const SMALL_TUPLE: u8 = 104;
const LARGE_TUPLE: u8 = 105;
const NIL: u8 = 106;
const STRING: u8 = 107;
const LIST: u8 = 108;
const BINARY: u8 = 109;
const SMALL_BIG: u8 = 110;
const LARGE_BIG: u8 = 111;
const NEW_FUN: u8 = 112;
const EXPORT: u8 = 113;
const NEW_REFERENCE: u8 = 114;
const SMALL_ATOM: u8 = 115;
const MAP: u8 = 116;
const ATOM_UTF8: u8 = 118;
const SMALL_ATOM_UTF8: u8 = 119;
const V4_PORT: u8 = 120;

/// The encodings of 0 to 255, which are the elements of a list in its compact form.
static SMALL_INTEGERS: [[u8; 2]; 256] = {
    let (mut all, mut index, mut value) = ([[SMALL_INTEGER, 0]; 256], 0, 0u8);
    while index < all.len() {
        all[index][1] = value;
        (index, value) = (index + 1, value.wrapping_add(1));
    }
    all
};

/// The encoding of exactly one term, without the version byte.
#[derive(Clone, Copy, Debug)]
pub struct Term<'a>(&'a [u8]);

/// The top level of a term.
#[derive(Clone, Debug)]
pub enum TermView<'a> {
    /// An integer.
    Integer(BigInt),
    /// A float.
    Float(f64),
    /// An atom.
    Atom(Cow<'a, str>),
    /// A binary.
    Binary(&'a [u8]),
    /// A tuple.
    Tuple(Terms<'a>),
    /// A proper list, which may be a string.
    List(Terms<'a>),
    /// The elements of an improper list, followed by its tail.
    ImproperList(Terms<'a>),
    /// A map's keys and values, alternating.
    Map(Terms<'a>),
    /// A pid, port, reference, fun or bit string.
    Opaque,
}

/// The elements of a tuple, list or map.
#[derive(Clone, Debug)]
pub struct Terms<'a> {
    rest: &'a [u8],
    count: usize,
    /// Each element is one byte of `rest`.
    is_compact: bool,
}

/// Reads terms from bytes that may end anywhere. Each method returns `None` for malformed or truncated input.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    /// Reads a big-endian number of `width` bytes, at most four.
    pub fn number(&mut self, width: usize) -> Option<usize> {
        Some(self.bytes(width)?.iter().fold(0, |n, byte| n << 8 | usize::from(*byte)))
    }

    /// Reads bytes that are preceded by their length, which has `width` bytes.
    pub fn sized(&mut self, width: usize) -> Option<&'a [u8]> {
        let length = self.number(width)?;
        self.bytes(length)
    }

    /// Reads this byte.
    pub fn expect(&mut self, byte: u8) -> Option<()> {
        (self.tag()? == byte).then_some(())
    }

    /// Reads and validates a whole term.
    pub fn term(&mut self) -> Option<Term<'a>> {
        // `pending` counts the terms that have yet to be skipped, which replaces recursion (invariant 1).
        let (start, mut pending) = (self.0, 1usize);
        while pending > 0 {
            pending = (pending - 1).checked_add(self.skip_head()?)?;
        }
        start.get(..start.len() - self.0.len()).map(Term)
    }

    /// Enters a small tuple, and returns its arity.
    pub fn enter_tuple(&mut self) -> Option<usize> {
        self.expect(SMALL_TUPLE)?;
        self.number(1)
    }

    /// Enters a list in its general form, and returns its length.
    pub fn enter_list(&mut self) -> Option<usize> {
        self.expect(LIST)?;
        self.number(4)
    }

    fn tag(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    /// Skips a term up to its first nested term, and returns how many nested terms follow.
    fn skip_head(&mut self) -> Option<usize> {
        // `tail_bytes` is what remains of a term without nested terms, in the sizes that the format gives
        // each tag. A list has one more term than its length, namely its tail.
        let tail_bytes = match self.tag()? {
            SMALL_TUPLE => return self.number(1),
            LARGE_TUPLE => return self.number(4),
            LIST => return self.number(4)?.checked_add(1),
            MAP => return self.number(4)?.checked_mul(2),
            NIL => 0,
            SMALL_INTEGER => 1,
            INTEGER => 4,
            NEW_FLOAT => 8,
            TEXT_FLOAT => 31,
            SMALL_BIG => self.number(1)? + 1,
            LARGE_BIG | BIT_BINARY => self.number(4)?.checked_add(1)?,
            STRING => self.number(2)?,
            BINARY => self.number(4)?,
            NEW_FUN => self.number(4)?.checked_sub(4)?,
            tag @ (ATOM | SMALL_ATOM | ATOM_UTF8 | SMALL_ATOM_UTF8) => self.atom_bytes(tag).map(|_| 0)?,
            PORT | REFERENCE => self.skip_atom().map(|()| 5)?,
            NEW_PORT => self.skip_atom().map(|()| 8)?,
            PID => self.skip_atom().map(|()| 9)?,
            NEW_PID | V4_PORT => self.skip_atom().map(|()| 12)?,
            tag @ (NEW_REFERENCE | NEWER_REFERENCE) => {
                let words = self.number(2)?;
                self.skip_atom()?;
                4 * words + if tag == NEW_REFERENCE { 1 } else { 4 }
            }
            EXPORT => {
                self.skip_atom()?;
                self.skip_atom()?;
                self.expect(SMALL_INTEGER).map(|()| 1)?
            }
            _ => return None,
        };
        self.bytes(tail_bytes).map(|_| 0)
    }

    fn skip_atom(&mut self) -> Option<()> {
        let tag = self.tag()?;
        self.atom_bytes(tag).map(drop)
    }

    fn atom_bytes(&mut self, tag: u8) -> Option<&'a [u8]> {
        let bytes = match tag {
            ATOM | ATOM_UTF8 => self.sized(2)?,
            SMALL_ATOM | SMALL_ATOM_UTF8 => self.sized(1)?,
            _ => return None,
        };
        let is_latin1 = matches!(tag, ATOM | SMALL_ATOM) || bytes.is_ascii();
        let characters = if is_latin1 { bytes.len() } else { str::from_utf8(bytes).ok()?.chars().count() };
        (characters <= ATOM_CHARACTERS_MAX).then_some(bytes)
    }
}

impl<'a> Term<'a> {
    /// Validates `bytes` as exactly one term, without the version byte.
    pub fn parse(bytes: &'a [u8]) -> Option<Term<'a>> {
        let mut reader = Reader(bytes);
        reader.term().filter(|_| reader.0.is_empty())
    }

    /// Validates an uncompressed result of `term_to_binary`.
    pub fn parse_external(bytes: &'a [u8]) -> Option<Term<'a>> {
        Term::parse(bytes.strip_prefix(&[VERSION])?)
    }

    /// The encoding as it was received.
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Decodes the top level.
    pub fn view(self) -> TermView<'a> {
        self.try_view().unwrap_or(TermView::Opaque)
    }

    /// `None` for a term that has no view of its own, such as a pid. Such a term fails in the last arm, as no
    /// atom.
    fn try_view(self) -> Option<TermView<'a>> {
        let mut reader = Reader(self.0);
        let terms = |count, rest| Terms { rest, count, is_compact: false };
        Some(match reader.tag()? {
            SMALL_INTEGER | INTEGER => TermView::Integer(self.small_integer()?.into()),
            tag @ (SMALL_BIG | LARGE_BIG) => {
                reader.number(if tag == SMALL_BIG { 1 } else { 4 })?;
                let sign = if reader.tag()? == 0 { Sign::Plus } else { Sign::Minus };
                TermView::Integer(BigInt::from_bytes_le(sign, reader.0))
            }
            NEW_FLOAT => TermView::Float(f64::from_be_bytes(reader.0.try_into().ok()?)),
            TEXT_FLOAT => {
                TermView::Float(str::from_utf8(reader.0).ok()?.trim_end_matches('\0').parse().ok()?)
            }
            BINARY => TermView::Binary(reader.sized(4)?),
            SMALL_TUPLE => TermView::Tuple(terms(reader.number(1)?, reader.0)),
            LARGE_TUPLE => TermView::Tuple(terms(reader.number(4)?, reader.0)),
            MAP => TermView::Map(terms(2 * reader.number(4)?, reader.0)),
            NIL => TermView::List(terms(0, &[])),
            STRING => TermView::List(Terms { count: reader.number(2)?, rest: reader.0, is_compact: true }),
            LIST => {
                let count = reader.number(4)?;
                let with_tail = terms(count + 1, reader.0);
                match with_tail.clone().last()?.0 {
                    [NIL] => TermView::List(terms(count, reader.0.split_last()?.1)),
                    _ => TermView::ImproperList(with_tail),
                }
            }
            _ => TermView::Atom(self.atom()?),
        })
    }

    /// The text of an atom.
    pub fn atom(self) -> Option<Cow<'a, str>> {
        let mut reader = Reader(self.0);
        let tag = reader.tag()?;
        let bytes = reader.atom_bytes(tag)?;
        if matches!(tag, ATOM | SMALL_ATOM) && !bytes.is_ascii() {
            return Some(bytes.iter().copied().map(char::from).collect());
        }
        str::from_utf8(bytes).ok().map(Cow::Borrowed)
    }

    /// Whether the term is this atom.
    pub fn is_atom(self, name: &str) -> bool {
        self.atom().is_some_and(|atom| atom == name)
    }

    /// An integer in one of the two short forms, which hold up to 32 bits.
    pub fn small_integer(self) -> Option<i32> {
        match *self.0 {
            [SMALL_INTEGER, byte] => Some(byte.into()),
            [INTEGER, a, b, c, d] => Some(i32::from_be_bytes([a, b, c, d])),
            _ => None,
        }
    }

    /// An integer.
    pub fn integer(self) -> Option<BigInt> {
        if let TermView::Integer(integer) = self.view() { Some(integer) } else { None }
    }

    /// The bytes of a binary.
    pub fn binary(self) -> Option<&'a [u8]> {
        self.0.strip_prefix(&[BINARY])?.get(4..)
    }

    /// The elements of a proper list.
    pub fn list(self) -> Option<Terms<'a>> {
        if let TermView::List(elements) = self.view() { Some(elements) } else { None }
    }

    /// The elements of a tuple.
    pub fn tuple(self) -> Option<Terms<'a>> {
        if let TermView::Tuple(elements) = self.view() { Some(elements) } else { None }
    }

    /// The elements of a tuple that has exactly `N`.
    pub fn fields<const N: usize>(self) -> Option<[Term<'a>; N]> {
        self.tuple()?.exactly()
    }
}

impl<'a> Terms<'a> {
    /// The elements, if there are exactly `N`.
    pub fn exactly<const N: usize>(mut self) -> Option<[Term<'a>; N]> {
        (self.count == N).then(|| core::array::from_fn(|_| self.next().unwrap_or(Term(&[NIL]))))
    }

    /// Whether the list came in the form that Erlang and Java use for strings of Latin-1.
    pub fn is_compact(&self) -> bool {
        self.is_compact
    }

    /// The string that the elements spell, if all of them are code points.
    pub fn text(&self) -> Option<String> {
        if self.is_compact {
            return Some(match str::from_utf8(self.rest) {
                Ok(ascii) if ascii.is_ascii() => ascii.to_owned(),
                Ok(_) | Err(_) => self.rest.iter().copied().map(char::from).collect(),
            });
        }
        self.clone().map(|element| char::from_u32(element.small_integer()?.try_into().ok()?)).collect()
    }
}

impl<'a> Iterator for Terms<'a> {
    type Item = Term<'a>;

    fn next(&mut self) -> Option<Term<'a>> {
        self.count = self.count.checked_sub(1)?;
        if self.is_compact {
            return Some(Term(&SMALL_INTEGERS[usize::from(*self.rest.split_off_first()?)]));
        }
        // The bytes are validated and end with the last element, so that one needs no scan.
        if self.count == 0 {
            return Some(Term(self.rest));
        }
        let mut reader = Reader(self.rest);
        let term = reader.term();
        self.rest = reader.0;
        term
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Terms<'_> {}
