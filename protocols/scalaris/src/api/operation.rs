//! Operations on keys, and their results.

use store::Value;

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads the key.
    Read,
    /// Reads a part of a list.
    ReadPart(Part),
    /// Modifies the key.
    Edit(Edit),
}

/// The part of a list that a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// One element, selected by this random number.
    Random(usize),
    /// Consecutive elements.
    Sublist {
        /// The first element. It counts from 1, or from the end if it is negative.
        start: i64,
        /// The maximum number of elements. A negative number walks backwards.
        length: i64,
    },
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Writes a value.
    Write(Value),
    /// The list of elements to add, and the list to remove. `None` if a parameter is not a list.
    AddDelOnList(Option<(Value, Value)>),
    /// Adds a number. `None` if the parameter is not a number.
    AddOnNumber(Option<Value>),
    /// Compare-and-swap.
    TestAndSet {
        /// The expected value.
        old: Value,
        /// The new value.
        new: Value,
    },
}

impl Edit {
    /// Whether it leaves the key's TTL running, as every write does that depends on the value.
    pub fn keeps_ttl(&self) -> bool {
        !matches!(self, Edit::Write(_))
    }
}

/// An entry of a request list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// An operation on a key.
    Operation(String, Operation),
    /// Commits the transaction.
    Commit,
}

impl Request {
    /// The change that it asks for, if any.
    pub fn edit(&self) -> Option<&Edit> {
        if let Request::Operation(_, Operation::Edit(edit)) = self { Some(edit) } else { None }
    }
}

/// The result of an operation or a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Success.
    Ok,
    /// The value read.
    Value(Value),
    /// The part of a list that was read.
    Part {
        /// An element or a sublist.
        value: Value,
        /// The length of the whole list.
        length: usize,
    },
    /// The list has no element to return.
    EmptyList,
    /// The key does not exist.
    NotFound,
    /// The value or a parameter is not a list.
    NotAList,
    /// The value or the parameter is not a number.
    NotANumber,
    /// The expected value did not match. Holds the current value.
    KeyChanged(Value),
    /// Timed out. A read can be retried; the outcome of a write is unknown.
    Timeout,
    /// Not applied, because of these keys.
    Abort(Vec<String>),
}

impl Outcome {
    /// The value that the client receives, if any.
    pub fn value(&self) -> Option<&Value> {
        match self {
            Outcome::Value(value) | Outcome::Part { value, .. } | Outcome::KeyChanged(value) => Some(value),
            Outcome::Ok
            | Outcome::EmptyList
            | Outcome::NotFound
            | Outcome::NotAList
            | Outcome::NotANumber
            | Outcome::Timeout
            | Outcome::Abort(_) => None,
        }
    }

    /// The size of that value.
    pub fn value_bytes(&self) -> usize {
        self.value().map_or(0, |value| value.as_bytes().len())
    }
}
