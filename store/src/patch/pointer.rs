//! JSON Pointers (RFC 6901), and edits of an encoded document at the place that one names.

use crate::value::{LIST, OBJECT, put_len, put_slice, take_slice};
use core::ops::Range;

/// A valid JSON Pointer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer<'a>(&'a str);

/// An element or member, or the gap where it would be inserted. All ranges are offsets into the document.
struct Entry {
    /// The member's name; `None` in a list.
    name: Option<String>,
    /// Where the entry starts.
    start: usize,
    /// The length prefix of its value and that value, if it exists.
    found: Option<(Range<usize>, Range<usize>)>,
}

/// The place in a document that a pointer names.
pub(super) struct Place<'d> {
    document: &'d [u8],
    /// The length prefix and the length of each enclosing value below the root, outermost first.
    ancestors: Vec<(Range<usize>, usize)>,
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
                let (prefix, value) = parent.found?;
                place.ancestors.push((prefix, value.len()));
                container = value;
            }
            place.entry = Some(child(document, container.clone(), token)?);
        }
        Some(place)
    }
}

/// An index without a sign or leading zeros.
fn index(token: &str) -> Option<usize> {
    let is_canonical = token.bytes().all(|b| b.is_ascii_digit()) && (token == "0" || !token.starts_with('0'));
    if is_canonical { token.parse().ok() } else { None }
}

/// The entry that `token` names in a list or an object.
fn child(document: &[u8], container: Range<usize>, token: &str) -> Option<Entry> {
    let end = container.end;
    let (kind, mut rest) = document.get(container)?.split_first()?;
    // The order matters: `~01` stands for `~1`, not for `/`.
    let name = if *kind == OBJECT { Some(token.replace("~1", "/").replace("~0", "~")) } else { None };
    match (&name, token) {
        (Some(name), _) => {
            // Members are sorted by name, so the search ends where this one is or would be inserted.
            let mut after = rest;
            while take_slice(&mut after).is_ok_and(|other| other < name.as_bytes()) {
                take_slice(&mut after).ok()?;
                rest = after;
            }
        }
        (None, _) if *kind != LIST => return None,
        // This token names the place after the last element.
        (None, "-") => rest = &[],
        (None, _) => (0..index(token)?).try_for_each(|_| take_slice(&mut rest).map(drop)).ok()?,
    }
    let start = end - rest.len();
    let has_name = name.as_ref().is_none_or(|name| take_slice(&mut rest) == Ok(name.as_bytes()));
    if !has_name {
        return Some(Entry { name, start, found: None });
    }
    let prefix_start = end - rest.len();
    let found = take_slice(&mut rest).ok().map(|value| {
        let value_end = end - rest.len();
        (prefix_start..value_end - value.len(), value_end - value.len()..value_end)
    });
    Some(Entry { name, start, found })
}

impl<'d> Place<'d> {
    /// The encoding of the value here, if there is one.
    pub(super) fn value(&self) -> Option<&'d [u8]> {
        match &self.entry {
            None => Some(self.document),
            Some(entry) => self.document.get(entry.found.as_ref()?.1.clone()),
        }
    }

    /// The document with `value` added here: an element is inserted, and a member is set.
    pub(super) fn add(&self, value: &[u8]) -> Vec<u8> {
        self.write(self.entry.as_ref().is_some_and(|entry| entry.name.is_some()), Some(value))
    }

    /// The document with the value here replaced, or removed. `None` if there is no value here.
    pub(super) fn replace(&self, value: Option<&[u8]>) -> Option<Vec<u8>> {
        self.value().map(|_| self.write(true, value))
    }

    fn write(&self, replaces: bool, value: Option<&[u8]>) -> Vec<u8> {
        let Some(entry) = &self.entry else { return value.unwrap_or_default().to_vec() };
        let old_end = match &entry.found {
            Some((_, old)) if replaces => old.end,
            // An insertion removes nothing.
            Some(_) | None => entry.start,
        };
        let mut new = Vec::new();
        if let Some(value) = value {
            entry.name.iter().for_each(|name| put_slice(&mut new, name.as_bytes()));
            put_slice(&mut new, value);
        }
        // The lengths of the enclosing values change, and with them possibly the size of their own prefixes.
        let (mut added, mut removed) = (new.len(), old_end - entry.start);
        let mut edits = vec![(entry.start..old_end, new)];
        for (prefix, length) in self.ancestors.iter().rev() {
            let mut new = Vec::new();
            put_len(&mut new, length + added - removed);
            (added, removed) = (added + new.len(), removed + prefix.len());
            edits.push((prefix.clone(), new));
        }
        let (mut out, mut copied_up_to) = (Vec::with_capacity(self.document.len() + added - removed), 0);
        for (old, new) in edits.iter().rev() {
            out.extend_from_slice(&self.document[copied_up_to..old.start]);
            out.extend_from_slice(new);
            copied_up_to = old.end;
        }
        out.extend_from_slice(&self.document[copied_up_to..]);
        out
    }
}
