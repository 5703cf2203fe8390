//! Converts Erlang's values (*terms*) to stored values, with limits on depth, decompression and memory.
//!
//! A term without an equivalent, such as most tuples, is stored as a *wrapper*: an object whose only member
//! holds the term's encoding. Scalaris' clients send a JSON object as `{struct, Pairs}`. Inside one
//! (`Context::Json`), a list is a string, and `{array, L}` is a list.

use super::{Context, WRAPPER_MEMBER};
use crate::erlang::error::{malformed, too_large};
use crate::erlang::term::{COMPRESSED, DEPTH_MAX, Reader, Term, TermView, Terms, VERSION, canonical};
use errors::{Diagnostic, VALUE_MALFORMED};
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use std::collections::BTreeMap;
use store::value::ValueError;
use store::{Data, Value};

/// A part of a list or object is in memory this many times at once: in a growing buffer, its replacement, and
/// the finished value.
const NESTED_COPIES: usize = 4;
/// The encoded size of a short value in a list, including its tag and length.
const SCALAR_BYTES: usize = 4;
/// A member of an object while the members are sorted: its share of a B-tree node, and the allocation of its
/// name.
const MEMBER_BYTES: usize = 128;
/// Sorting a map or converting a wide string takes up to this many times the term's size.
const CONVERSION_COPIES: usize = 8;
/// Memory is reserved in steps of this size.
const RESERVATION_STEP_BYTES: usize = 4 << 10;

/// Converts the values of one call. What it builds counts towards the call's memory budget.
#[derive(Debug)]
pub struct Decoder {
    account: Account,
    inflated_bytes_max: usize,
    inflated_bytes: usize,
    /// What `Decoder::reserve` has counted since it last asked the account.
    unreserved_bytes: usize,
}

/// An error within `Value`'s builders.
struct BuildError(ApiError);

impl From<ValueError> for BuildError {
    fn from(_: ValueError) -> BuildError {
        BuildError(too_deep())
    }
}

fn too_deep() -> ApiError {
    let cause = format!("it is nested deeper than {DEPTH_MAX} levels");
    Diagnostic::new(
        VALUE_MALFORMED,
        "the value is not valid; nothing was applied",
        cause,
        "flatten it, or store it as a binary",
    )
    .into()
}

impl Decoder {
    /// A decoder that decompresses at most `inflated_bytes_max` in all.
    pub fn new(account: Account, inflated_bytes_max: usize) -> Decoder {
        Decoder { account, inflated_bytes_max, inflated_bytes: 0, unreserved_bytes: 0 }
    }

    /// Converts a term.
    pub fn value(&mut self, term: Term<'_>) -> Result<Value, ApiError> {
        self.convert(term, Context::Plain, 0)
    }

    /// Converts a list to a list value, even if it spells a string. `None` if the term is no list.
    pub fn list(&mut self, term: Term<'_>) -> Result<Option<Value>, ApiError> {
        term.list().map(|elements| self.elements(elements, Context::Plain, 0)).transpose()
    }

    /// Calls `convert` with the term that a client of Scalaris' module `api_txc` means by `term`. There, a
    /// binary holds an encoded term, which may be compressed. Any other term stands for itself.
    pub fn unpack<T>(
        &mut self,
        term: Term<'_>,
        convert: impl FnOnce(&mut Decoder, Term<'_>) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let Some(external) = term.binary() else { return convert(self, term) };
        let invalid = || malformed("a binary value of api_txc must be a result of term_to_binary");
        let Some(compressed) = external.strip_prefix(&[VERSION, COMPRESSED]) else {
            return convert(self, Term::parse_external(external).ok_or_else(invalid)?);
        };
        let mut reader = Reader(compressed);
        let size = reader.number(4).ok_or_else(invalid)?;
        self.inflated_bytes = self.inflated_bytes.saturating_add(size);
        if self.inflated_bytes > self.inflated_bytes_max {
            return Err(too_large("its values decompress to", self.inflated_bytes, self.inflated_bytes_max));
        }
        self.reserve(size)?;
        // The buffer has the announced size, so a stream that is longer fails. The two flags say that the
        // stream has a zlib header, and that its checksum is verified.
        let mut inflated = vec![0; size];
        let written = miniz_oxide::inflate::decompress_slice_iter_to_slice(
            &mut inflated,
            [reader.0].into_iter(),
            true,
            false,
        );
        let term = Term::parse(&inflated).filter(|_| written == Ok(size));
        convert(self, term.ok_or_else(invalid)?)
    }

    /// Counts `bytes` that are about to be allocated.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.unreserved_bytes = self.unreserved_bytes.saturating_add(bytes);
        if self.unreserved_bytes >= RESERVATION_STEP_BYTES {
            self.account.hold(Class::Requests, core::mem::take(&mut self.unreserved_bytes))?;
        }
        Ok(())
    }

    fn convert(&mut self, term: Term<'_>, context: Context, depth: usize) -> Result<Value, ApiError> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let copies = if depth == 0 { 1 } else { NESTED_COPIES };
        let size = term.as_bytes().len();
        self.reserve(SCALAR_BYTES * copies)?;
        let data = match term.view() {
            TermView::Atom(name) if name == "true" => Data::Bool(true),
            TermView::Atom(name) if name == "false" => Data::Bool(false),
            TermView::Atom(name) if name == "null" => Data::Null,
            TermView::Integer(integer) => self.reserve(size * NESTED_COPIES).map(|()| Data::Int(integer))?,
            TermView::Float(float) => self.reserve(size * copies).map(|()| Data::Double(float))?,
            TermView::Binary(bytes) => return self.reserve(size * copies).map(|()| Value::bytes(bytes)),
            TermView::List(elements) => {
                if let Some(text) = elements.text().filter(|text| is_string(text, &elements, context)) {
                    return self.reserve(text.len() * (copies + 1)).map(|()| Value::string(&text));
                }
                return match context {
                    Context::Plain => self.elements(elements, context, depth),
                    Context::Json => self.wrap(term),
                };
            }
            TermView::Tuple(fields) => return self.tuple(term, fields, context, depth),
            TermView::Atom(_) | TermView::ImproperList(_) | TermView::Map(_) | TermView::Opaque => {
                return self.wrap(term);
            }
        };
        Ok(Value::encode(&data))
    }

    fn tuple(
        &mut self,
        term: Term<'_>,
        fields: Terms<'_>,
        context: Context,
        depth: usize,
    ) -> Result<Value, ApiError> {
        let Some([tag, content]) = fields.exactly() else { return self.wrap(term) };
        if context == Context::Json
            && tag.is_atom("array")
            && let Some(elements) = content.list()
        {
            return self.elements(elements, context, depth);
        }
        if tag.is_atom("struct")
            && let Some(pairs) = content.list()
            && let Some(members) = self.members(pairs)?
        {
            let convert = |member| self.convert(member, Context::Json, depth + 1).map_err(BuildError);
            return Value::try_object(members, convert).map_err(|e| e.0);
        }
        self.wrap(term)
    }

    fn elements(
        &mut self,
        mut elements: Terms<'_>,
        context: Context,
        depth: usize,
    ) -> Result<Value, ApiError> {
        let list = Value::try_list(vec![(); elements.len()], |()| {
            let element = elements.next().ok_or(ValueError::Malformed)?;
            self.convert(element, context, depth + 1).map_err(BuildError)
        });
        list.map_err(|e| e.0)
    }

    /// The members of a `{struct, Pairs}`; `None` if no object can represent them, or the object would look
    /// like a wrapper.
    fn members<'a>(&mut self, pairs: Terms<'a>) -> Result<Option<BTreeMap<String, Term<'a>>>, ApiError> {
        let mut members = BTreeMap::new();
        for pair in pairs {
            let Some([key, member]) = pair.fields() else { return Ok(None) };
            self.reserve(MEMBER_BYTES + key.as_bytes().len() * CONVERSION_COPIES)?;
            let Some(name) = key.atom().map(String::from).or_else(|| key.list()?.text()) else {
                return Ok(None);
            };
            if members.insert(name, member).is_some() {
                return Ok(None);
            }
        }
        let is_wrapper =
            members.len() == 1 && members.get(WRAPPER_MEMBER).is_some_and(|m| m.binary().is_some());
        Ok((!is_wrapper).then_some(members))
    }

    fn wrap(&mut self, term: Term<'_>) -> Result<Value, ApiError> {
        self.reserve(WRAPPER_MEMBER.len() * NESTED_COPIES + term.as_bytes().len() * CONVERSION_COPIES)?;
        let external = Value::bytes(&canonical(term).ok_or_else(too_deep)?);
        let wrapper = BTreeMap::from([(WRAPPER_MEMBER.to_owned(), external)]);
        Value::try_object(wrapper, Ok).map_err(|e: BuildError| e.0)
    }
}

/// Guesses whether a list of code points was meant as a string. Erlang's encoding has a *compact* form for
/// lists of up to 65,535 bytes. Clients send every string in it that fits, and Java sends no other list in
/// it. So a list in the long form counts as a string only if it could not have been compact, and is
/// printable.
fn is_string(text: &str, elements: &Terms<'_>, context: Context) -> bool {
    if context == Context::Json || text.is_empty() {
        return true;
    }
    if elements.is_compact() {
        return !text.contains('\0');
    }
    let is_printable = |c: char| !c.is_control() || matches!(c, '\u{8}'..='\r' | '\u{1b}');
    let needs_long_form =
        elements.len() > usize::from(u16::MAX) || text.chars().any(|c| u8::try_from(c).is_err());
    needs_long_form && text.chars().all(is_printable)
}
