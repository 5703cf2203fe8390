//! Conversion between Erlang's values, which it calls terms, and stored values. `docs/reference/scalaris.md`
//! has the table.
//!
//! Invariants:
//! 1. A term that is stored and read again equals the original, except that the members of a `{struct, _}`
//!    are sorted and their names are strings.
//! 2. Whether a list of integers is stored as a string is a guess. Erlang and Java cannot observe it; other
//!    interfaces can.

mod decode;
mod encode;

pub use decode::Decoder;
pub(crate) use encode::is_atom_or_number;
pub use encode::{NonFinite, encoded_bytes_max, write_value};

/// The only member of a *wrapper*: an object that stands for a term without an equivalent value, such as a
/// tuple. The member holds the term's external form.
pub const WRAPPER_MEMBER: &str = "erlang_term";

/// Where a term stands. Scalaris' clients represent JSON objects by a convention of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Context {
    /// A list is a list or a string.
    Plain,
    /// Inside `{struct, _}`, at any depth: a list is a string, and `{array, L}` is a list.
    Json,
}
