//! Steps through JSON text to one of its values, without validating or decoding the rest.
//!
//! A parser would read each document to its end, and most of a scan's time would go into documents that do
//! not match.
//!
//! *The text from* a value starts with that value and runs to the end of the document, because finding the
//! value's end would take time.
//!
//! Invariant: on valid JSON the results are exact. On other text they are arbitrary, but take no longer.

use memchr::{memchr, memmem};
use std::borrow::Cow;

pub(crate) fn skip_space(text: &str) -> &str {
    let spaces = text.bytes().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
    &text[spaces..]
}

/// The position after the string whose opening quote is at `start`.
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at += bytes.get(at..)?.iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
        if bytes[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// The value with which the text starts.
pub(crate) fn first_value(text: &str) -> Option<&str> {
    let (bytes, mut at, mut depth) = (text.as_bytes(), 0, 0_usize);
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'"' => at = string_end(bytes, at)? - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth > 0 => depth -= 1,
            b',' | b'}' | b']' | b' ' | b'\t' | b'\n' | b'\r' if depth == 0 => break,
            _ => {}
        }
        at += 1;
        if depth == 0 && matches!(byte, b'"' | b'}' | b']') {
            break;
        }
    }
    text.get(..at).filter(|value| !value.is_empty())
}

/// The content of a string literal.
pub(crate) fn unquote(literal: &str) -> Option<Cow<'_, str>> {
    if literal.bytes().any(|byte| byte == b'\\') {
        return serde_json::from_str(literal).ok().map(Cow::Owned);
    }
    literal.strip_prefix('"')?.strip_suffix('"').map(Cow::Borrowed)
}

/// The text after its first value and the separator that follows.
fn after_first(text: &str, separator: char) -> Option<&str> {
    let rest = &text[first_value(text)?.len()..];
    skip_space(rest).strip_prefix(separator).map(skip_space)
}

/// The text from the value of the next member with this name. `rest` starts with a member.
fn next_member<'a>(mut rest: &'a str, name: &str) -> Option<&'a str> {
    loop {
        let key = first_value(rest)?;
        let value = skip_space(skip_space(&rest[key.len()..]).strip_prefix(':')?);
        if unquote(key).is_some_and(|key| key == name) {
            return Some(value);
        }
        rest = after_first(value, ',')?;
    }
}

/// The text from the value of an object's member with this name. Of several it is the last, as for JSON
/// parsers.
pub(crate) fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let first = next_member(skip_space(object.strip_prefix('{')?), name)?;
    // If the name does not occur again, this member is the last. Searching the remaining bytes for it is much
    // faster than stepping through them. After a backslash, an escape may spell the name differently.
    let rest = first.as_bytes();
    if memmem::find(rest, name.as_bytes()).is_none() && memchr(b'\\', rest).is_none() {
        return Some(first);
    }
    core::iter::successors(Some(first), |value| next_member(after_first(value, ',')?, name)).last()
}

/// The text from each element of a list.
pub(crate) fn elements(list: &str) -> impl Iterator<Item = &str> {
    let first = list.strip_prefix('[').map(skip_space).filter(|_| !is_empty(list));
    core::iter::successors(first, |element| after_first(element, ','))
}

/// Whether the list or object with which the text starts is empty.
pub(crate) fn is_empty(container: &str) -> bool {
    container.get(1..).is_some_and(|inside| skip_space(inside).starts_with([']', '}']))
}
