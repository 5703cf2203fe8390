//! Expressions that select documents by their fields, such as `city == "Oslo" and age >= 30`.
//!
//! A *document* is an object, or a string or bytes that hold a JSON object. No other value matches any
//! expression.
//!
//! Invariants:
//! 1. A document matches in the same way whether it is typed or JSON text. Of two members with one name, the
//!    last counts.
//! 2. Each comparison takes time in proportion to the document's size, at most.
//! 3. A parameter is a value, and is never parsed.
//!
//! Source: the syntax of Consul's `filter` parameter.

mod field;
mod json;
mod parse;
mod pattern;
mod prefilter;
pub mod schema;
pub mod selector;
pub mod terms;
#[cfg(test)]
mod tests;

use core::cmp::Ordering;
use field::{Field, Scalar};
use pattern::Pattern;
use prefilter::Prefilter;
use schema::Schema;
use selector::Selector;
use serde::{Deserialize, Serialize};
use store::{Value, ValueRef};

/// The size limit of an expression together with its parameters.
pub const SOURCE_BYTES_MAX: usize = 16 << 10;

/// An expression as a client sends it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilterSource {
    /// The text.
    pub expression: String,
    /// The value of each `$name`.
    pub parameters: Vec<(String, Value)>,
}

impl FilterSource {
    /// An expression without parameters.
    pub fn new(expression: &str) -> FilterSource {
        FilterSource { expression: expression.to_owned(), parameters: Vec::new() }
    }

    /// The bytes of its text and its parameters.
    pub fn wire_bytes(&self) -> usize {
        let parameters = self.parameters.iter().map(|(name, value)| name.len() + value.as_bytes().len());
        self.expression.len() + parameters.sum::<usize>()
    }
}

/// A mistake in an expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct SyntaxError {
    /// Its place in the expression, in bytes.
    pub offset: usize,
    /// What is wrong there.
    pub problem: String,
}

/// A compiled expression.
#[derive(Debug)]
pub struct Filter {
    root: Node,
    prefilter: Prefilter,
    comparisons: usize,
    patterns: pattern::Cost,
}

#[derive(Debug)]
enum Node {
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// The node holds for some element of the list that the selector names.
    Any(Selector, Box<Node>),
    Comparison(Selector, Test),
}

#[derive(Debug)]
enum Test {
    Equals(Scalar<'static>),
    /// The field has this order relative to the operand, or with `or_equal` equals it.
    Ordered {
        order: Ordering,
        or_equal: bool,
        operand: Scalar<'static>,
    },
    Contains(Scalar<'static>),
    IsEmpty,
    Matches(Pattern),
}

impl Filter {
    /// Parses an expression and binds its parameters.
    pub fn compile(source: &FilterSource) -> Result<Filter, SyntaxError> {
        parse::filter(source, None)
    }

    /// Parses an expression as Consul does: an unknown field is a mistake, and a value takes the type of its
    /// field, with or without quotes. Regular expressions may also have `\Q…\E`.
    pub fn compile_for(schema: Schema, expression: &str) -> Result<Filter, SyntaxError> {
        parse::filter(&FilterSource::new(expression), Some(schema))
    }

    /// Whether the value is a document for which the expression holds.
    pub fn matches<'a>(&self, value: impl Into<ValueRef<'a>>) -> bool {
        let value = value.into();
        self.prefilter.may_match(value.as_bytes()) && self.evaluate(value)
    }

    fn evaluate(&self, value: ValueRef<'_>) -> bool {
        // Most documents do not match, so JSON text is validated last.
        Field::document(value).is_some_and(|document| self.root.holds(&document) && document.is_valid())
    }

    /// An upper bound of the bytes that [`Filter::matches`] reads.
    pub fn work_bytes<'a>(&self, value: impl Into<ValueRef<'a>>) -> usize {
        value.into().as_bytes().len().saturating_mul(self.comparisons)
    }

    /// The memory of its regular expressions.
    pub fn pattern_bytes(&self) -> usize {
        self.patterns.bytes
    }

    /// An upper bound of the work that compiling those has taken, in the unit of [`Filter::work_bytes`].
    pub fn pattern_work_bytes(&self) -> usize {
        self.patterns.steps
    }
}

/// Whether a value is a document.
pub fn is_document<'a>(value: impl Into<ValueRef<'a>>) -> bool {
    Field::document(value.into()).is_some_and(|document| document.is_valid())
}

impl Node {
    fn holds(&self, document: &Field<'_>) -> bool {
        match self {
            Node::And(operands) => operands.iter().all(|node| node.holds(document)),
            Node::Or(operands) => operands.iter().any(|node| node.holds(document)),
            Node::Not(operand) => !operand.holds(document),
            Node::Any(list, operand) => list
                .select(document)
                .is_some_and(|list| list.elements().any(|element| operand.holds(&element))),
            Node::Comparison(selector, test) => {
                // A missing field is empty, and fails every other test.
                selector.select(document).map_or(matches!(test, Test::IsEmpty), |field| test.holds(&field))
            }
        }
    }
}

impl Test {
    fn holds(&self, field: &Field<'_>) -> bool {
        match self {
            Test::Equals(operand) => field.compare(operand) == Some(Ordering::Equal),
            Test::Ordered { order, or_equal, operand } => {
                field.compare(operand).is_some_and(|found| found == *order || *or_equal && found.is_eq())
            }
            Test::Contains(operand) => field.contains(operand),
            Test::IsEmpty => field.is_empty(),
            Test::Matches(pattern) => {
                matches!(field, Field::Scalar(Scalar::String(text)) if pattern.is_match(text))
            }
        }
    }
}
