//! Documents of a known form, whose fields decide what the values in an expression mean.

use crate::Test;
use crate::field::{Field, Number, Scalar};

/// Where documents of a known form have a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// At its path.
    Direct,
    /// The path starts with a list, and continues in its elements. A comparison holds if it does for one of
    /// them.
    InElements,
    /// Nowhere, because it is always empty, 0 or false.
    Omitted,
}

/// What a field holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldType {
    /// A string.
    Text,
    /// A number.
    Numeric,
    /// True or false.
    Flag,
    /// A list or a map.
    Container,
}

/// Finds the field with a path. `None` if the documents cannot have it.
pub type Schema = fn(&[&str]) -> Option<(Place, FieldType)>;

impl FieldType {
    /// Converts the operand of a test, which was parsed as a string. If the test can never hold, the error
    /// describes the field.
    pub(crate) fn adapt(self, test: Test) -> Result<Test, &'static str> {
        let number =
            |text: &str| Number::parse(text).map(Scalar::Number).ok_or("is a number, but the value is not");
        match (self, test) {
            (Self::Text, test) | (_, test @ Test::IsEmpty) | (Self::Container, test @ Test::Contains(_)) => {
                Ok(test)
            }
            (Self::Numeric, Test::Equals(Scalar::String(text))) => number(&text).map(Test::Equals),
            (Self::Numeric, Test::Ordered { order, or_equal, operand: Scalar::String(text) }) => {
                Ok(Test::Ordered { order, or_equal, operand: number(&text)? })
            }
            // The spellings that Go accepts.
            (Self::Flag, Test::Equals(Scalar::String(text))) => match &*text {
                "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(Test::Equals(Scalar::Bool(true))),
                "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(Test::Equals(Scalar::Bool(false))),
                _ => Err("is true or false, but the value is neither"),
            },
            (Self::Numeric, _) => Err("is a number; compare it with ==, !=, <, <=, > or >="),
            (Self::Flag, _) => Err("is true or false; compare it with == or !="),
            (Self::Container, _) => Err("is a list or a map; use 'in', 'contains' or 'is empty'"),
        }
    }

    /// The value of a field that is [`Place::Omitted`].
    pub(crate) fn zero(self) -> Field<'static> {
        Field::Scalar(match self {
            Self::Text => Scalar::String("".into()),
            Self::Numeric => Scalar::Number(Number::Integer(0)),
            Self::Flag => Scalar::Bool(false),
            Self::Container => Scalar::Null,
        })
    }
}
