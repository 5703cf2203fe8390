//! JSON Pointers (RFC 6901), and edits of an encoded document at the place that one names.
//!
//! JSON Patch uses this to add, replace and remove values without decoding the document. In the encoding, a
//! value begins with a type tag, and each nested value and each member's name has its length as a *prefix*
//! (see `crate::value`). So an edit also rewrites the prefixes of the values around it. Adding 8 at `/a/-`
//! changes `{"a": [7]}` in two places:
//!
//! ```text
//! OBJECT 1 'a' 4 LIST 2 INT 7
//! OBJECT 1 'a' 7 LIST 2 INT 7 2 INT 8
//!              ^              ^^^^^^^
//! ```

use crate::value::{LIST, OBJECT, put_len, put_slice, take_slice};
use core::ops::Range;

/// A valid JSON Pointer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer<'a>(&'a str);

/// Where a nested value lies, as offsets into the document.
struct NestedValue {
    /// Its length prefix.
    prefix: Range<usize>,
    /// Its encoding, which follows the prefix.
    encoding: Range<usize>,
}

/// What a write does with the value that is at its place.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Keep,
    Remove,
}

/// An element or member, or the gap where it would be inserted.
struct Entry {
    /// The member's name; `None` in a list.
    name: Option<String>,
    /// The offset in the document at which the entry starts.
    start: usize,
    /// `None` for a gap.
    value: Option<NestedValue>,
}

/// A list or an object around a place.
struct Ancestor {
    /// Where its length prefix lies in the document.
    prefix: Range<usize>,
    /// The length that the prefix states.
    len: usize,
}

/// The place in a document that a pointer names.
pub(super) struct Place<'d> {
    document: &'d [u8],
    /// The enclosing values below the root, outermost first.
    ancestors: Vec<Ancestor>,
    /// `None` for the whole document.
    entry: Option<Entry>,
}

impl<'a> Pointer<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Pointer<'a>> {
        let are_escapes_valid = text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        let is_start_valid = text.is_empty() || text.starts_with('/');
        if are_escapes_valid && is_start_valid { Some(Pointer(text)) } else { None }
    }

    pub(super) fn is_root(self) -> bool {
        self.0.is_empty()
    }

    /// Whether `other` names something inside the value that this one names.
    pub(super) fn is_ancestor_of(self, other: Pointer<'_>) -> bool {
        other.0.strip_prefix(self.0).is_some_and(|rest| rest.starts_with('/'))
    }

    /// Finds the place. Only its last step may be missing from the document.
    pub(super) fn locate(self, document: &[u8]) -> Option<Place<'_>> {
        let mut place = Place { document, ancestors: Vec::new(), entry: None };
        let mut container = 0..document.len();
        for token in self.0.split('/').skip(1) {
            if let Some(parent) = place.entry.take() {
                let NestedValue { prefix, encoding } = parent.value?;
                place.ancestors.push(Ancestor { prefix, len: encoding.len() });
                container = encoding;
            }
            place.entry = Some(child(document, container.clone(), token)?);
        }
        Some(place)
    }
}

/// An index without a sign or leading zeros.
fn parse_index(token: &str) -> Option<usize> {
    let is_canonical = token.bytes().all(|b| b.is_ascii_digit()) && (token == "0" || !token.starts_with('0'));
    if is_canonical { token.parse().ok() } else { None }
}

/// The entry that `token` names in a list or an object.
fn child(document: &[u8], container: Range<usize>, token: &str) -> Option<Entry> {
    let end = container.end;
    let (&tag, contents) = document.get(container)?.split_first()?;
    match tag {
        OBJECT => find_member(contents, end, token),
        LIST => find_element(contents, end, token),
        _ => None,
    }
}

/// The entry that `token` names among the members in `rest`, which ends at the offset `end`.
fn find_member(mut rest: &[u8], end: usize, token: &str) -> Option<Entry> {
    // The order matters: `~01` stands for `~1`, not for `/`.
    let name = token.replace("~1", "/").replace("~0", "~");
    // Members are sorted by name, so the search ends where this one is or would be inserted.
    let mut ahead = rest;
    while take_slice(&mut ahead).is_ok_and(|other| other < name.as_bytes()) {
        take_slice(&mut ahead).ok()?;
        rest = ahead;
    }
    let start = end - rest.len();
    let exists = take_slice(&mut rest) == Ok(name.as_bytes());
    let value = if exists { first_value(rest, end) } else { None };
    Some(Entry { name: Some(name), start, value })
}

/// The entry that `token` names among the elements in `rest`, which ends at the offset `end`.
fn find_element(mut rest: &[u8], end: usize, token: &str) -> Option<Entry> {
    // This token names the place after the last element.
    if token == "-" {
        return Some(Entry { name: None, start: end, value: None });
    }
    for _ in 0..parse_index(token)? {
        take_slice(&mut rest).ok()?;
    }
    Some(Entry { name: None, start: end - rest.len(), value: first_value(rest, end) })
}

/// The value at the start of `rest`, which ends at the offset `end`.
fn first_value(mut rest: &[u8], end: usize) -> Option<NestedValue> {
    let prefix_start = end - rest.len();
    let encoding = take_slice(&mut rest).ok()?;
    let encoding_end = end - rest.len();
    let encoding_start = encoding_end - encoding.len();
    Some(NestedValue { prefix: prefix_start..encoding_start, encoding: encoding_start..encoding_end })
}

impl<'d> Place<'d> {
    /// The encoding of the value here, if there is one.
    pub(super) fn value(&self) -> Option<&'d [u8]> {
        match &self.entry {
            None => Some(self.document),
            Some(entry) => self.document.get(entry.value.as_ref()?.encoding.clone()),
        }
    }

    /// The document with `value` added here: an element is inserted, and a member is set.
    pub(super) fn add(&self, value: &[u8]) -> Vec<u8> {
        let is_member = self.entry.as_ref().is_some_and(|entry| entry.name.is_some());
        let existing = if is_member { Existing::Remove } else { Existing::Keep };
        self.write(existing, Some(value))
    }

    /// The document with the value here replaced, or removed. `None` if there is no value here.
    pub(super) fn replace(&self, value: Option<&[u8]>) -> Option<Vec<u8>> {
        if self.value().is_some() { Some(self.write(Existing::Remove, value)) } else { None }
    }

    /// A copy of the document with `value`, if there is one, at this place.
    fn write(&self, existing: Existing, value: Option<&[u8]>) -> Vec<u8> {
        let Some(entry) = &self.entry else { return value.unwrap_or_default().to_vec() };
        let removed_end = match &entry.value {
            Some(old) if existing == Existing::Remove => old.encoding.end,
            Some(_) | None => entry.start,
        };
        let mut new_entry = Vec::new();
        if let Some(value) = value {
            if let Some(name) = &entry.name {
                put_slice(&mut new_entry, name.as_bytes());
            }
            put_slice(&mut new_entry, value);
        }

        // The lengths of the enclosing values change, and with them possibly the size of their own prefixes.
        // So the edits are computed from the inside out, which is from the back of the document to its front.
        let mut added_bytes = new_entry.len();
        let mut removed_bytes = removed_end - entry.start;
        let mut edits = vec![(entry.start..removed_end, new_entry)];
        for ancestor in self.ancestors.iter().rev() {
            let mut new_prefix = Vec::new();
            put_len(&mut new_prefix, ancestor.len + added_bytes - removed_bytes);
            added_bytes += new_prefix.len();
            removed_bytes += ancestor.prefix.len();
            edits.push((ancestor.prefix.clone(), new_prefix));
        }

        let mut out = Vec::with_capacity(self.document.len() + added_bytes - removed_bytes);
        let mut copied_up_to = 0;
        for (replaced, replacement) in edits.iter().rev() {
            out.extend_from_slice(&self.document[copied_up_to..replaced.start]);
            out.extend_from_slice(replacement);
            copied_up_to = replaced.end;
        }
        out.extend_from_slice(&self.document[copied_up_to..]);
        out
    }
}
