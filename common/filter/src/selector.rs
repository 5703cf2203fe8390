//! The path to a field of a document.

use crate::field::Field;
use core::fmt;
use serde::{Deserialize, Serialize};

/// The names of members and the indexes of elements that lead to a field, such as `spec.ports[0]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Selector(pub(crate) Vec<String>);

/// The fields of an index, which are at least one. Their text has commas between them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fields(pub(crate) Vec<Selector>);

impl Fields {
    /// The most fields of an index. A write reads its document once for each.
    pub const COUNT_MAX: usize = 8;

    /// The fields, in order.
    pub fn selectors(&self) -> &[Selector] {
        &self.0
    }
}

impl From<Selector> for Fields {
    fn from(field: Selector) -> Fields {
        Fields(vec![field])
    }
}

impl fmt::Display for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(Selector::to_string).collect::<Vec<_>>().join(", "))
    }
}

/// Whether a name can start with this character without quotes.
pub(crate) fn starts_name(letter: char) -> bool {
    letter.is_alphabetic() || letter == '_'
}

/// Whether a name can contain this character without quotes.
pub(crate) fn continues_name(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '-' | '/')
}

impl Selector {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.0.iter().map(|name| 2 + name.len()).sum()
    }

    pub(crate) fn select<'a>(&self, document: &Field<'a>) -> Option<Field<'a>> {
        let (first, rest) = self.0.split_first()?;
        rest.iter().try_fold(document.child(first)?, |field, name| field.child(name))
    }
}

/// Equal selectors have equal texts.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, name) in self.0.iter().enumerate() {
            let is_plain = !name.is_empty() && name.chars().all(continues_name);
            match position {
                0 if is_plain && name.starts_with(starts_name) => f.write_str(name)?,
                1.. if is_plain => write!(f, ".{name}")?,
                _ => write!(f, "[{}]", serde_json::Value::from(name.as_str()))?,
            }
        }
        Ok(())
    }
}
