//! Parses and applies a JSON Patch (RFC 6902), which is a list of operations such as
//! `{"op": "add", "path": "/a", "value": 1}`.
//!
//! Neither the patch nor the document is decoded into a tree. Both stay in the binary encoding of
//! `crate::value`: a list or an object is a tag byte (`LIST`, `OBJECT`) followed by length-prefixed parts,
//! which `take_slice` reads one by one. Each operation builds the next encoding of the document from the
//! previous one.

use super::pointer::Pointer;
use super::{Budget, COPIED_BYTES_MAX, OPERATIONS_MAX, PatchError, PatchReason};
use crate::value::{LIST, OBJECT, Value, View, take_slice};
use num_bigint::BigInt;
use std::borrow::Cow;

/// One operation, with its encoded `value` or its `from` pointer. Its `path` is kept beside it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation<'a> {
    Add(&'a [u8]),
    Remove,
    Replace(&'a [u8]),
    Move(Pointer<'a>),
    Copy(Pointer<'a>),
    Test(&'a [u8]),
}

/// The operations of a patch, each with its path.
pub(super) fn parse(list: &Value) -> Result<Vec<(Pointer<'_>, Operation<'_>)>, PatchError> {
    let mut rest = list.as_bytes().strip_prefix(&[LIST]).ok_or(PatchReason::NotOperations)?;
    let mut all = Vec::new();
    while let Ok(object) = take_slice(&mut rest) {
        if all.len() == OPERATIONS_MAX {
            return Err(PatchReason::TooManyOperations.into());
        }
        let at_index = |reason| PatchError { operation: Some(all.len()), reason };
        let parsed = parse_one(object).map_err(at_index)?;
        all.push(parsed);
    }
    Ok(all)
}

/// Whether a patch has a `copy`, which is the only operation that adds bytes which the patch does not carry
/// itself.
pub(super) fn has_copy(list: &Value) -> bool {
    parse(list).is_ok_and(|all| all.iter().any(|(_, operation)| matches!(operation, Operation::Copy(_))))
}

/// The string in an encoded value, if it is one.
fn text(encoding: Option<&[u8]>) -> Option<&str> {
    if let View::String(text) = View::of(encoding?) { Some(text) } else { None }
}

/// Parses the encoded object of one operation, and returns its path with it.
fn parse_one(object: &[u8]) -> Result<(Pointer<'_>, Operation<'_>), PatchReason> {
    let mut rest = object.strip_prefix(&[OBJECT]).ok_or(PatchReason::NotOperations)?;
    let (mut op, mut path, mut from, mut value) = (None, None, None, None);
    while let Ok(name) = take_slice(&mut rest) {
        let member = take_slice(&mut rest).ok();
        match name {
            b"op" => op = text(member),
            b"path" => path = text(member),
            b"from" => from = text(member),
            b"value" => value = member,
            // The RFC requires other members to be ignored.
            _ => {}
        }
    }
    // Each of these two errors counts only for the operations that need its member.
    let from = from.and_then(Pointer::parse).ok_or(PatchReason::InvalidFrom);
    let value = value.ok_or(PatchReason::NoValue);
    let operation = match op {
        Some("add") => Operation::Add(value?),
        Some("remove") => Operation::Remove,
        Some("replace") => Operation::Replace(value?),
        Some("move") => Operation::Move(from?),
        Some("copy") => Operation::Copy(from?),
        Some("test") => Operation::Test(value?),
        Some(_) | None => return Err(PatchReason::UnknownOp),
    };
    let path = path.and_then(Pointer::parse).ok_or(PatchReason::InvalidPath)?;
    if matches!(operation, Operation::Remove) && path.is_root() {
        Err(PatchReason::RootRemoved)
    } else if matches!(operation, Operation::Move(from) if from.is_ancestor_of(path)) {
        Err(PatchReason::MovedIntoItself)
    } else {
        Ok((path, operation))
    }
}

/// The encoding of `document` after all operations of `list`. `work` limits the bytes that they process in
/// total.
pub(super) fn apply(document: &[u8], list: &Value, work: &mut Budget) -> Result<Vec<u8>, PatchError> {
    // Each `copy` can double the document, so the copied bytes have a limit of their own.
    let mut copies = Budget { bytes_left: COPIED_BYTES_MAX, exceeded: PatchReason::TooMuchCopied };
    let mut document = Cow::Borrowed(document);
    for (index, (path, operation)) in parse(list)?.into_iter().enumerate() {
        let at_index = |reason| PatchError { operation: Some(index), reason };
        // Each operation may copy the whole document.
        work.spend(document.len()).map_err(at_index)?;
        if let Some(next) = apply_one(&document, path, operation, &mut copies).map_err(at_index)? {
            document = Cow::Owned(next);
        }
    }
    Ok(document.into_owned())
}

/// The next document, or `None` if it is the same.
fn apply_one(
    document: &[u8],
    path: Pointer<'_>,
    operation: Operation<'_>,
    copies: &mut Budget,
) -> Result<Option<Vec<u8>>, PatchReason> {
    let add = |document: &[u8], value: &[u8]| path.locate(document).map(|place| place.add(value));
    let next = match operation {
        Operation::Add(value) => add(document, value),
        Operation::Remove => path.locate(document).and_then(|place| place.replace(None)),
        Operation::Replace(value) => path.locate(document).and_then(|place| place.replace(Some(value))),
        Operation::Move(from) => {
            let source = from.locate(document).ok_or(PatchReason::FromNotFound)?;
            let value = source.value().ok_or(PatchReason::FromNotFound)?;
            if from == path {
                return Ok(None);
            }
            // The RFC looks `path` up after the removal, which can shift the elements of a list.
            source.replace(None).and_then(|without| add(&without, value))
        }
        Operation::Copy(from) => {
            let value =
                from.locate(document).and_then(|place| place.value()).ok_or(PatchReason::FromNotFound)?;
            copies.spend(value.len())?;
            add(document, value)
        }
        Operation::Test(expected) => {
            let found =
                path.locate(document).and_then(|place| place.value()).ok_or(PatchReason::PathNotFound)?;
            return if is_equal(View::of(found), View::of(expected)) {
                Ok(None)
            } else {
                Err(PatchReason::TestFailed)
            };
        }
    };
    next.map(Some).ok_or(PatchReason::PathNotFound)
}

/// Equality as the RFC defines it: 1 equals 1.0. It recurses as deep as `expected` is nested.
fn is_equal(found: View<'_>, expected: View<'_>) -> bool {
    match (found, expected) {
        (View::Null, View::Null) => true,
        (View::Bool(a), View::Bool(b)) => a == b,
        (View::Int(a), View::Int(b)) => a == b,
        (View::Double(a), View::Double(b)) => a == b || (a.is_nan() && b.is_nan()),
        (View::Int(int), View::Double(double)) | (View::Double(double), View::Int(int)) => {
            exact_integer(double) == Some(int)
        }
        (View::String(a), View::String(b)) => a == b,
        (View::Bytes(a), View::Bytes(b)) => a == b,
        (View::List(mut found), View::List(expected)) => {
            for expected_element in expected {
                let Some(element) = found.next() else { return false };
                if !is_equal(element, expected_element) {
                    return false;
                }
            }
            found.next().is_none()
        }
        (View::Object(mut found), View::Object(expected)) => {
            // The members of both are sorted by name.
            for (expected_name, expected_value) in expected {
                let Some((name, value)) = found.next() else { return false };
                if name != expected_name || !is_equal(value, expected_value) {
                    return false;
                }
            }
            found.next().is_none()
        }
        _ => false,
    }
}

/// The integer that a double is exactly equal to, if there is one.
pub(super) fn exact_integer(double: f64) -> Option<BigInt> {
    const MANTISSA_BITS: u64 = 52;
    const EXPONENT_BIAS: u64 = 1023;
    if double == 0.0 {
        return Some(BigInt::ZERO);
    } else if double.fract() != 0.0 {
        // The fraction of an infinity or a NaN is a NaN.
        return None;
    }
    // The double is 1.mantissa times 2 to its exponent. It is a whole number, so that exponent is not
    // negative.
    let bits = double.abs().to_bits();
    let exponent = (bits >> MANTISSA_BITS) - EXPONENT_BIAS;
    let leading_one: u64 = 1 << MANTISSA_BITS;
    let mantissa = bits & (leading_one - 1);
    let magnitude = (BigInt::from(leading_one | mantissa) << exponent) >> MANTISSA_BITS;
    Some(if double < 0.0 { -magnitude } else { magnitude })
}
