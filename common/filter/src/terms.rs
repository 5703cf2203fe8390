//! The *terms* under which an index lists a document, and those under which a filter looks for its matches.
//!
//! A term is a byte string that starts with its type, and sorts like the value. It may stand for several values.
//!
//! Invariant: a document that matches a filter has a term in one of the filter's ranges, if the filter has any.

use crate::field::{Field, Scalar};
use crate::selector::Selector;
use crate::{Filter, Node, Test};
use core::cmp::Ordering;
use core::ops::RangeInclusive;
use store::{Key, ValueRef};

/// A term has only this much of a string.
const STRING_BYTES_MAX: usize = 128;
/// A list with more elements is listed as a container.
const ELEMENTS_MAX: usize = 64;

const NULL: u8 = 0;
const BOOL: u8 = 1;
const NUMBER: u8 = 2;
const STRING: u8 = 3;
/// An object or a long list, which may contain anything.
const CONTAINER: u8 = 4;
/// Precedes the term of a list's element.
const ELEMENT: u8 = 5;

/// Terms in order, with both bounds.
pub type TermRange = RangeInclusive<Key>;

fn term(scalar: &Scalar<'_>) -> Key {
    match scalar {
        Scalar::Null => Key::new(&[NULL]),
        Scalar::Bool(flag) => Key::new(&[BOOL, u8::from(*flag)]),
        Scalar::Number(number) => {
            // The sum turns -0 into 0. With these bits flipped, doubles sort as unsigned integers.
            let bits = (number.rounded() + 0.0).to_bits();
            let ordered = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
            Key::new(&[&[NUMBER][..], &ordered.to_be_bytes()].concat())
        }
        Scalar::String(text) => {
            Key::new(&[&[STRING], &text.as_bytes()[..text.len().min(STRING_BYTES_MAX)]].concat())
        }
    }
}

fn element_term(scalar: &Scalar<'_>) -> Key {
    Key::new(&[&[ELEMENT], term(scalar).as_bytes()].concat())
}

fn only(term: Key) -> TermRange {
    term.clone()..=term
}

impl Selector {
    /// The terms of this field in a value. They may repeat.
    pub fn terms<'a>(&self, value: impl Into<ValueRef<'a>>) -> Vec<Key> {
        match Field::document(value.into()).and_then(|document| self.select(&document)) {
            None | Some(Field::Opaque) => Vec::new(),
            Some(Field::Scalar(scalar)) => vec![term(&scalar)],
            Some(list @ (Field::List(_) | Field::JsonList(_)))
                if list.elements().nth(ELEMENTS_MAX).is_none() =>
            {
                let scalar_term =
                    |field| if let Field::Scalar(s) = field { Some(element_term(&s)) } else { None };
                list.elements().filter_map(scalar_term).collect()
            }
            Some(_) => vec![Key::new(&[CONTAINER])],
        }
    }
}

impl Filter {
    /// Where an index of this field lists all matches, or `None` if the filter does not restrict the field.
    pub fn term_ranges(&self, field: &Selector) -> Option<Vec<TermRange>> {
        self.root.term_ranges(field)
    }
}

impl Node {
    fn term_ranges(&self, field: &Selector) -> Option<Vec<TermRange>> {
        match self {
            Node::Comparison(selector, Test::Contains(operand)) if selector == field => {
                let others = if matches!(operand, Scalar::String(_)) { STRING } else { CONTAINER };
                Some(vec![only(element_term(operand)), Key::new(&[others])..=Key::new(&[CONTAINER])])
            }
            Node::Comparison(..) => self.scalar_range(field).map(|range| vec![range]),
            Node::Or(operands) => operands
                .iter()
                .map(|node| node.term_ranges(field))
                .collect::<Option<Vec<_>>>()
                .map(|all| all.concat()),
            Node::And(operands) => {
                let common = operands
                    .iter()
                    .filter_map(|node| node.scalar_range(field))
                    .reduce(|a, b| a.start().max(b.start()).clone()..=a.end().min(b.end()).clone());
                match common {
                    Some(range) => Some(Vec::from_iter((!range.is_empty()).then_some(range))),
                    None => operands.iter().find_map(|node| node.term_ranges(field)),
                }
            }
            Node::Not(_) | Node::Any(..) => None,
        }
    }

    /// The range of a comparison that holds only for scalars. A scalar has one term, so such ranges can be intersected.
    fn scalar_range(&self, field: &Selector) -> Option<TermRange> {
        let Node::Comparison(selector, test) = self else { return None };
        match test {
            _ if selector != field => None,
            Test::Equals(operand) => Some(only(term(operand))),
            Test::Ordered { order, operand, .. } => {
                let kind = if matches!(operand, Scalar::String(_)) { STRING } else { NUMBER };
                let (lowest, highest) = (Key::new(&[kind]), Key::new(&[kind + 1]));
                Some(if *order == Ordering::Less { lowest..=term(operand) } else { term(operand)..=highest })
            }
            Test::Contains(_) | Test::IsEmpty | Test::Matches(_) => None,
        }
    }
}
