//! The terms under which an index lists a document, and those under which a filter looks for its matches.
//!
//! A term starts with its type, and sorts like the value. It may stand for several values, because long
//! strings are cut. An index of several fields joins their terms. An index of a single field also lists the
//! elements of lists: for the field `tags`, the document `{"tags": ["a", 1]}` has the term `OTHER`, and a
//! term `ELEMENT` followed by that of each of "a" and 1.
//!
//! Invariants:
//! 1. A document that matches a filter has a term in one of the filter's ranges, if the filter has any.
//! 2. Each field of a document has exactly one term whose type is at most `MISSING`, even if the document
//!    lacks the field.
//! 3. No such term is the start of another, so whatever is appended to terms keeps their order.

use crate::field::{Field, Number, Scalar};
use crate::selector::{Fields, Selector};
use crate::{Filter, Node, Test};
use core::cmp::Ordering;
use core::ops::RangeInclusive;
use store::{Key, ValueRef};

/// A term has only this much of a string.
const STRING_BYTES_MAX: usize = 128;
/// The longest term of one field.
pub const TERM_BYTES_MAX: usize = STRING_BYTES_MAX + 2;
/// A list with more elements is listed as a container.
const ELEMENTS_MAX: usize = 64;

const NULL: u8 = 0;
const BOOL: u8 = 1;
const NUMBER: u8 = 2;
const STRING: u8 = 3;
/// A list, an object or bytes.
const OTHER: u8 = 4;
const MISSING: u8 = 5;
/// An object or a long list, which may contain anything.
const CONTAINER: u8 = 6;
/// Precedes the term of a list's element.
const ELEMENT: u8 = 7;
/// Sorts after every type, and after every byte of a string's term.
const HIGHEST: u8 = 0xff;

/// A number's term has its nearest double, and then this byte if the two are equal. A smaller number has
/// `EXACT - 1` instead, and a larger one `EXACT + 1`, each followed by the difference.
const EXACT: u8 = 1;
/// The type and the double.
const ROUNDED_BYTES: usize = 1 + size_of::<f64>();

/// Terms in order, with both bounds.
pub type TermRange = RangeInclusive<Key>;

fn push_number(number: Number, term: &mut Vec<u8>) {
    // The sum turns -0 into 0. With these bits flipped, doubles sort as unsigned integers.
    let bits = (number.rounded() + 0.0).to_bits();
    let ordered = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
    term.push(NUMBER);
    term.extend(ordered.to_be_bytes());
    // Hundreds of consecutive timestamps in nanoseconds round to the same double.
    match number.rounding_error() {
        0 => term.push(EXACT),
        error => {
            term.push(if error < 0 { EXACT - 1 } else { EXACT + 1 });
            term.extend(error.to_be_bytes());
        }
    }
}

fn push_scalar(scalar: &Scalar<'_>, term: &mut Vec<u8>) {
    match scalar {
        Scalar::Null => term.push(NULL),
        Scalar::Bool(flag) => term.extend([BOOL, u8::from(*flag)]),
        Scalar::Number(number) => push_number(*number, term),
        Scalar::String(text) => {
            term.push(STRING);
            // UTF-8 has no byte above 0xf4, so adding 1 frees 0 as the end.
            term.extend(text.bytes().take(STRING_BYTES_MAX).map(|byte| byte + 1));
            term.push(0);
        }
    }
}

/// Appends the one term of a field (invariant 2).
fn push_field(field: Option<&Field<'_>>, term: &mut Vec<u8>) {
    match field {
        Some(Field::Scalar(scalar)) => push_scalar(scalar, term),
        Some(_) => term.push(OTHER),
        None => term.push(MISSING),
    }
}

fn term(start: &[u8], scalar: &Scalar<'_>) -> Key {
    let mut term = start.to_vec();
    push_scalar(scalar, &mut term);
    Key::new(&term)
}

fn only(term: Key) -> TermRange {
    term.clone()..=term
}

/// Divides a rank into its term and its key. Bytes that start with no whole term count as a term, so the
/// pairs sort like the bytes, whatever those are.
pub fn split_rank(rank: &[u8]) -> (&[u8], &[u8]) {
    let term_bytes = match rank.first() {
        Some(&BOOL) => 2,
        Some(&NUMBER) if rank.get(ROUNDED_BYTES) == Some(&EXACT) => ROUNDED_BYTES + 1,
        Some(&NUMBER) => ROUNDED_BYTES + 1 + size_of::<i128>(),
        Some(&STRING) => memchr::memchr(0, rank).map_or(rank.len(), |end| end + 1),
        Some(_) | None => 1,
    };
    rank.split_at(term_bytes.min(rank.len()))
}

impl Selector {
    /// The rank of a key in the order of this field, if its value looks like a document.
    pub fn rank<'a>(&self, key: &Key, value: impl Into<ValueRef<'a>>) -> Option<Key> {
        let document = Field::document(value.into())?;
        let mut rank = Vec::with_capacity(ROUNDED_BYTES + 1 + key.as_bytes().len());
        push_field(self.select(&document).as_ref(), &mut rank);
        rank.extend_from_slice(key.as_bytes());
        Some(Key::new(&rank))
    }
}

/// The part of an index that has a filter's matches in the order of the index's last field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderedTerms {
    /// The joined terms of the earlier fields.
    pub fixed: Vec<u8>,
    /// The terms of the last field.
    pub last: TermRange,
}

impl Fields {
    /// The terms under which an index of these fields lists a value. They may repeat.
    pub fn terms<'a>(&self, value: impl Into<ValueRef<'a>>) -> Vec<Key> {
        let Some(document) = Field::document(value.into()) else { return Vec::new() };
        let (mut joined, mut last) = (Vec::new(), None);
        for selector in &self.0 {
            last = selector.select(&document);
            push_field(last.as_ref(), &mut joined);
        }
        let mut terms = vec![Key::new(&joined)];
        // A single field gets further terms for `contains`: one for each scalar in a short list, or
        // `CONTAINER` for a long list or an object. `Opaque` is bytes or malformed JSON, which contain
        // nothing.
        match last {
            _ if self.0.len() > 1 => {}
            None | Some(Field::Opaque | Field::Scalar(_)) => {}
            Some(list @ (Field::List(_) | Field::JsonList(_)))
                if list.elements().nth(ELEMENTS_MAX).is_none() =>
            {
                let scalar_term =
                    |field| if let Field::Scalar(s) = field { Some(term(&[ELEMENT], &s)) } else { None };
                terms.extend(list.elements().filter_map(scalar_term));
            }
            Some(_) => terms.push(Key::new(&[CONTAINER])),
        }
        terms
    }

    /// Where an index of these fields has the matches of `filter` in the order of `field`. That has to be its
    /// last field, and the filter has to fix all others.
    pub fn ordered_terms(&self, field: &Selector, filter: Option<&Filter>) -> Option<OrderedTerms> {
        let (last, earlier) = self.0.split_last()?;
        if last != field {
            return None;
        }
        let mut fixed = Vec::new();
        for selector in earlier {
            push_scalar(filter?.root.fixed_value(selector)?, &mut fixed);
        }
        let ranges = filter.and_then(|filter| filter.root.term_ranges(field, Elements::Unlisted));
        let last = match ranges.map(|ranges| ranges.into_iter().reduce(hull)) {
            Some(Some(range)) => range,
            // The filter contradicts itself.
            Some(None) => Key::new(&[MISSING])..=Key::new(&[NULL]),
            None => Key::new(&[NULL])..=Key::new(&[MISSING]),
        };
        Some(OrderedTerms { fixed, last })
    }
}

/// The smallest range that covers both.
fn hull(a: TermRange, b: TermRange) -> TermRange {
    a.start().min(b.start()).clone()..=a.end().max(b.end()).clone()
}

/// Whether an index lists the elements of lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Elements {
    Listed,
    Unlisted,
}

impl Filter {
    /// Where an index of these fields lists all matches, or `None` if the filter does not restrict the first.
    ///
    /// The leading fields that the filter *fixes* with `==` give the start of the terms, and the next field
    /// gives the ranges. For the fields `a, b, c`, the filter `a == 1 and b > 5` has the range from the terms
    /// of 1 and 5 to those of 1 and the highest number. Later fields, here `c`, do not narrow it.
    pub fn term_ranges(&self, fields: &Fields) -> Option<Vec<TermRange>> {
        if let [field] = &fields.0[..] {
            return self.root.term_ranges(field, Elements::Listed);
        }
        let mut fixed = Vec::new();
        for field in &fields.0 {
            if let Some(value) = self.root.fixed_value(field) {
                push_scalar(value, &mut fixed);
                continue;
            }
            let between = |start: &[u8], end: &[u8]| {
                Key::new(&[&fixed[..], start].concat())..=Key::new(&[&fixed[..], end, &[HIGHEST]].concat())
            };
            return match self.root.term_ranges(field, Elements::Unlisted) {
                Some(all) => {
                    Some(all.iter().map(|r| between(r.start().as_bytes(), r.end().as_bytes())).collect())
                }
                None if fixed.is_empty() => None,
                None => Some(vec![between(&[], &[])]),
            };
        }
        Some(vec![only(Key::new(&fixed))])
    }

    /// The fields of the best index for its matches in the order of `field`.
    pub fn fields_to_order_by(&self, field: &Selector) -> Fields {
        let mut fields = Vec::new();
        for (selector, _) in self.root.equalities() {
            if selector != field && !fields.contains(selector) && fields.len() + 1 < Fields::COUNT_MAX {
                fields.push(selector.clone());
            }
        }
        fields.push(field.clone());
        Fields(fields)
    }
}

impl Node {
    /// The comparisons with `==` that hold for every match.
    fn equalities(&self) -> Vec<(&Selector, &Scalar<'static>)> {
        match self {
            Node::Comparison(selector, Test::Equals(operand)) => vec![(selector, operand)],
            Node::And(operands) => operands.iter().flat_map(Node::equalities).collect(),
            Node::Comparison(..) | Node::Or(_) | Node::Not(_) | Node::Any(..) => Vec::new(),
        }
    }

    fn fixed_value(&self, field: &Selector) -> Option<&Scalar<'static>> {
        self.equalities().into_iter().find(|(selector, _)| *selector == field).map(|(_, value)| value)
    }

    /// The ranges in which every match has a term of `field`. `None` means that the field is not restricted,
    /// and an empty list that nothing matches.
    fn term_ranges(&self, field: &Selector, elements: Elements) -> Option<Vec<TermRange>> {
        match self {
            Node::Comparison(selector, Test::Contains(operand))
                if selector == field && elements == Elements::Listed =>
            {
                // The operand may be in a short list, in an object or a long list, or be a part of a string.
                let mut ranges = vec![only(term(&[ELEMENT], operand)), only(Key::new(&[CONTAINER]))];
                if matches!(operand, Scalar::String(_)) {
                    ranges.push(all_of_type(STRING));
                }
                Some(ranges)
            }
            Node::Comparison(..) => self.scalar_range(field).map(|range| vec![range]),
            Node::Or(operands) => operands
                .iter()
                .map(|node| node.term_ranges(field, elements))
                .collect::<Option<Vec<_>>>()
                .map(|all| all.concat()),
            Node::And(operands) => {
                // The ranges of scalars are intersected. Without any, the ranges of one operand are enough,
                // because every match satisfies each operand.
                let common = operands
                    .iter()
                    .filter_map(|node| node.scalar_range(field))
                    .reduce(|a, b| a.start().max(b.start()).clone()..=a.end().min(b.end()).clone());
                match common {
                    Some(range) => Some(Vec::from_iter((!range.is_empty()).then_some(range))),
                    None => operands.iter().find_map(|node| node.term_ranges(field, elements)),
                }
            }
            Node::Not(_) | Node::Any(..) => None,
        }
    }

    /// The range of a comparison that holds only for scalars. A scalar has one term, so such ranges can be
    /// intersected.
    fn scalar_range(&self, field: &Selector) -> Option<TermRange> {
        let Node::Comparison(selector, test) = self else { return None };
        match test {
            _ if selector != field => None,
            Test::Equals(operand) => Some(only(term(&[], operand))),
            Test::Ordered { order, operand, .. } => {
                let kind = if matches!(operand, Scalar::String(_)) { STRING } else { NUMBER };
                let ((lowest, highest), bound) = (all_of_type(kind).into_inner(), term(&[], operand));
                Some(if *order == Ordering::Less { lowest..=bound } else { bound..=highest })
            }
            Test::Contains(_) | Test::IsEmpty | Test::Matches(_) => None,
        }
    }
}

fn all_of_type(kind: u8) -> TermRange {
    // The first byte of a very large double is `HIGHEST` too.
    Key::new(&[kind])..=Key::new(&[kind, HIGHEST, HIGHEST])
}
