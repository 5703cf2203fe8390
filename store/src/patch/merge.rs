//! JSON Merge Patch (RFC 7396), as a merge of two sorted lists of members.
//!
//! It works on the store's binary encoding of values (`crate::value`), without decoding them. An object is
//! the tag `OBJECT`, followed by the name and the value of each member in the order of the names. `put_slice`
//! and `take_slice` write and read one name or value with its length.

use super::{Budget, PatchError};
use crate::value::{NULL, OBJECT, put_slice, take_slice};

/// The name and the encoded value of each member. Anything but an object has none.
fn members(encoding: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut rest = encoding.strip_prefix(&[OBJECT]).unwrap_or_default();
    core::iter::from_fn(move || Some((take_slice(&mut rest).ok()?, take_slice(&mut rest).ok()?)))
}

fn put_member(out: &mut Vec<u8>, (name, value): (&[u8], &[u8])) {
    put_slice(out, name);
    put_slice(out, value);
}

/// The encoding of `target` with `patch` merged into it. It recurses as deep as the patch is nested, and
/// fails if it would process more bytes than `work` has left.
pub(super) fn apply(target: Option<&[u8]>, patch: &[u8], work: &mut Budget) -> Result<Vec<u8>, PatchError> {
    // Only objects are merged. Anything else, including a list, replaces the target.
    if patch.first() != Some(&OBJECT) {
        return Ok(patch.to_vec());
    }
    let target = target.unwrap_or_default();
    work.spend(target.len().max(patch.len()))?;
    let mut out = vec![OBJECT];
    let mut old_members = members(target).peekable();
    for (name, change) in members(patch) {
        while let Some(kept) = old_members.next_if(|(other, _)| *other < name) {
            put_member(&mut out, kept);
        }
        let replaced = old_members.next_if(|(other, _)| *other == name).map(|(_, value)| value);
        // A null in the patch removes the member.
        if change != [NULL] {
            let merged = apply(replaced, change, work)?;
            put_member(&mut out, (name, &merged));
        }
    }
    old_members.for_each(|kept| put_member(&mut out, kept));
    Ok(out)
}
