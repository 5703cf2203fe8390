//! Rules out a document without stepping through it, if it lacks a string that every match contains.
//!
//! Invariant: no document that matches is ruled out.
//!
//! Source: Palkar et al. 2018, Filter before you parse.

use crate::field::Scalar;
use crate::{Node, Test};
use memchr::memchr;
use memchr::memmem::Finder;

#[derive(Debug)]
pub(crate) struct Prefilter(Finder<'static>);

impl Prefilter {
    pub(crate) fn of(root: &Node) -> Prefilter {
        Prefilter(Finder::new(required_text(root)).into_owned())
    }

    /// JSON text with a backslash may spell the string differently.
    pub(crate) fn may_match(&self, encoding: &[u8]) -> bool {
        self.0.find(encoding).is_some() || memchr(b'\\', encoding).is_some()
    }
}

/// The longest string that every match is known to contain, which may be the empty one.
fn required_text(node: &Node) -> &str {
    match node {
        Node::Comparison(_, Test::Equals(Scalar::String(text)) | Test::Contains(Scalar::String(text))) => {
            text
        }
        Node::And(operands) => {
            operands.iter().map(required_text).max_by_key(|text| text.len()).unwrap_or_default()
        }
        Node::Or(_) | Node::Not(_) | Node::Any(..) | Node::Comparison(..) => "",
    }
}
