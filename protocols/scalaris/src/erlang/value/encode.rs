//! Encodes stored values as Erlang's values, which it calls terms, in its external format.
//!
//! An object becomes `{struct, Members}`, as Scalaris' clients expect. Inside one (`Context::Json`), a bare
//! list would be taken for a string, so a list becomes `{array, Elements}`. A *wrapper* is an object whose
//! only member holds an encoded term, such as a tuple, that has no equivalent value. It becomes that term.

use super::{Context, WRAPPER_MEMBER};
use crate::erlang::term::{Term, Writer};
use store::Value;
use store::value::{ObjectMembers, View};

/// More than the header and tail of any term, including the tuple around an array or object.
const OVERHEAD_BYTES: usize = 20;

/// How NaN and the infinities are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonFinite {
    /// As floats, which Java reads.
    Floats,
    /// As the atoms `'NaN'`, `'Infinity'` and `'-Infinity'`. Erlang closes a connection on which such a float
    /// arrives.
    Atoms,
}

/// Appends the term for `value`.
pub fn write_value(out: &mut Writer, value: &Value, non_finite: NonFinite) {
    put(out, value.view(), Context::Plain, non_finite);
}

/// An upper bound of what [`write_value`] appends.
pub fn encoded_bytes_max(value: &Value) -> usize {
    bytes_max(value.view())
}

fn bytes_max(view: View<'_>) -> usize {
    // A string is a list of integers at worst. One below 256 takes 2 bytes, and any other 5. The constants
    // below allow for the tag and the length, or for the longest atom.
    let text_bytes = |text: &str| {
        OVERHEAD_BYTES + text.chars().map(|c| if u8::try_from(c).is_ok() { 2 } else { 5 }).sum::<usize>()
    };
    match view {
        View::Int(integer) => 7 + usize::try_from(integer.bits() / 8).unwrap_or(0),
        View::Null | View::Bool(_) | View::Double(_) => 11,
        View::String(text) => text_bytes(text),
        View::Bytes(bytes) => 5 + bytes.len(),
        View::List(elements) => OVERHEAD_BYTES + elements.map(bytes_max).sum::<usize>(),
        View::Object(members) => {
            OVERHEAD_BYTES + members.map(|(name, member)| text_bytes(name) + bytes_max(member)).sum::<usize>()
        }
    }
}

fn put(out: &mut Writer, view: View<'_>, context: Context, non_finite: NonFinite) {
    match view {
        View::Null => out.atom("null"),
        View::Bool(truth) => out.atom(if truth { "true" } else { "false" }),
        View::Int(integer) => out.big_integer(&integer),
        View::Double(float) if float.is_finite() || non_finite == NonFinite::Floats => out.float(float),
        View::Double(float) if float.is_nan() => out.atom("NaN"),
        View::Double(float) => out.atom(if float > 0.0 { "Infinity" } else { "-Infinity" }),
        View::String(text) => out.string(text),
        View::Bytes(bytes) => out.binary(bytes),
        View::List(elements) => {
            if context == Context::Json {
                out.tagged("array");
            }
            out.list(elements.clone().count(), elements, |out, element| {
                put(out, element, context, non_finite)
            })
        }
        View::Object(members) => match wrapped(members.clone()) {
            Some(term) => out.raw(term.as_bytes()),
            None => out.tagged("struct").list(members.clone().count(), members, |out, (name, member)| {
                put(out.tuple(2).string(name), member, Context::Json, non_finite);
            }),
        },
    };
}

/// The term in a wrapper. Any client can write such an object, so its bytes are validated.
fn wrapped(mut members: ObjectMembers<'_>) -> Option<Term<'_>> {
    let (Some((WRAPPER_MEMBER, View::Bytes(external))), None) = (members.next(), members.next()) else {
        return None;
    };
    Term::parse_external(external)
}

/// Whether the term for `value` is an atom or a number. Scalaris' module `api_txc` sends those as they are,
/// and packs all others into a binary.
pub(crate) fn is_atom_or_number(value: &Value) -> bool {
    match value.type_name() {
        "null" | "bool" | "integer" | "double" => true,
        "object" => {
            matches!(value.view(), View::Object(members) if wrapped(members.clone()).and_then(Term::atom).is_some())
        }
        _ => false,
    }
}
