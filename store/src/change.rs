//! Single-key write operations, each a function from the key's current value to its next value.
//!
//! [`Change::apply`] computes that next value, or the reason for a refusal. The caller stores it. The other
//! methods describe a change without applying it, for the limits on memory and work, and for the expiry
//! timers.
//!
//! A [`Change`] is an entry in a replicated log, and old logs are replayed, so the effect of a variant must
//! never be altered. New behaviour gets a new variant instead, which is why some differ only in what they do
//! to the key's TTL ([`TtlEffect`]). A new variant is used only from some feature level on.
//!
//! Source: Scalaris' single-key operations.

use crate::patch::{Patch, PatchError};
use crate::record::Record;
use crate::value::{Data, Value};
use num_bigint::{BigInt, Sign};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Size limit of the result of an addition, since integers have arbitrary precision. A partition caches each
/// such result in order to answer a retry, until the node that sent the request has acknowledged it.
pub const NUMBER_BYTES_MAX: usize = 1 << 16;
/// Items that one operation may remove from a list. The search for them blocks the event loop.
pub const REMOVED_ITEMS_MAX: usize = 1 << 18;
/// The cost of searching for one item, as the equivalent number of list bytes scanned.
const REMOVED_ITEM_BYTES: usize = 64;
/// This many passes of a patch over a document cost as much as one edit of a list of its size.
const PATCH_PASSES_PER_EDIT: usize = 4;
/// An integer with more bits is too large for a finite double.
const DOUBLE_BITS_MAX: u64 = 1024;

/// The precondition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// No precondition.
    #[default]
    Always,
    /// The key must not exist.
    Absent,
    /// The key must exist with this version.
    Version(u64),
}

/// A change of one key. A variant that does not mention the key's TTL removes it (see
/// [`Change::ttl_effect`]).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Writes `value`.
    Put {
        /// The new value.
        value: Value,
        /// The precondition.
        condition: Condition,
    },
    /// Writes `value` with a TTL: the key expires unless it is overwritten.
    PutFor {
        /// The new value.
        value: Value,
        /// The precondition.
        condition: Condition,
        /// The minimum time until the key expires.
        ttl_ms: u64,
    },
    /// Removes the key.
    Delete {
        /// The precondition.
        condition: Condition,
    },
    /// Writes `new` if the value is `old`.
    TestAndSet {
        /// The expected value.
        old: Value,
        /// The new value.
        new: Value,
    },
    /// Adds a number; a missing key counts as zero.
    AddOnNumber {
        /// An integer or a double.
        by: Value,
    },
    /// Prepends the elements of `add` to the list, then removes the first occurrence of each element of
    /// `remove`. A missing key counts as the empty list.
    AddDelOnList {
        /// The list of elements to prepend.
        add: Value,
        /// The list of elements to remove.
        remove: Value,
    },
    /// Changes a part of a document, and restarts the key's TTL if it has one.
    Patch {
        /// The patch.
        patch: Patch,
        /// The precondition.
        condition: Condition,
    },
    /// Like [`Change::AddOnNumber`], but a TTL keeps running. It cannot be a step of a transaction.
    AddOnNumberFor {
        /// An integer or a double.
        by: Value,
        /// The TTL that the key gets if it has none.
        ttl_ms: u64,
    },
    /// Gives an existing key a new version with the same value and another TTL.
    SetTtl {
        /// The minimum time until the key expires. Without one, it does not expire.
        ttl_ms: Option<u64>,
        /// The precondition.
        condition: Condition,
    },
    /// Changes the value, and leaves a TTL running.
    KeepingTtl(Box<ValueChange>),
    /// Like [`Change::AddOnNumber`], but a TTL keeps running, and a sum that is not finite is refused.
    Increment {
        /// An integer or a double.
        by: Value,
        /// The TTL that the key gets if it has none. A step of a transaction gives none.
        ttl_ms: Option<u64>,
    },
}

/// The changes that can leave a TTL running. A nested [`Change`] would let a message recurse without limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueChange {
    /// As [`Change::Put`].
    Put(Value, Condition),
    /// As [`Change::TestAndSet`], with the expected and the new value.
    TestAndSet(Value, Value),
    /// As [`Change::AddOnNumber`].
    AddOnNumber(Value),
    /// As [`Change::AddDelOnList`], with the elements to prepend and to remove.
    AddDelOnList(Value, Value),
    /// As [`Change::Patch`].
    Patch(Patch, Condition),
}

impl ValueChange {
    /// The change that has the same effect on the value.
    pub fn to_change(&self) -> Change {
        match self.clone() {
            ValueChange::Put(value, condition) => Change::Put { value, condition },
            ValueChange::TestAndSet(old, new) => Change::TestAndSet { old, new },
            ValueChange::AddOnNumber(by) => Change::AddOnNumber { by },
            ValueChange::AddDelOnList(add, remove) => Change::AddDelOnList { add, remove },
            ValueChange::Patch(patch, condition) => Change::Patch { patch, condition },
        }
    }
}

/// What a write does to its key's TTL. The numbers are milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlEffect {
    /// The key no longer expires.
    Remove,
    /// The key gets this TTL, whether or not it has one.
    Start(u64),
    /// A TTL that the key has starts again.
    Restart,
    /// A TTL that the key has keeps running.
    Keep,
    /// A TTL that the key has keeps running. Otherwise the key gets this one.
    KeepOrStart(u64),
}

impl TtlEffect {
    /// Whether a TTL may begin to run with the write.
    #[inline]
    pub fn may_start(self) -> bool {
        match self {
            TtlEffect::Start(_) | TtlEffect::Restart | TtlEffect::KeepOrStart(_) => true,
            TtlEffect::Remove | TtlEffect::Keep => false,
        }
    }
}

/// The name of a value type.
pub type TypeName = &'static str;

/// Why a change does not apply to the key's current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeRefusal {
    /// The key does not exist.
    NotFound,
    /// The key exists, but the condition requires it to be absent.
    Exists,
    /// The key's version is not the expected one.
    VersionDiffers,
    /// The key's value is not the expected one.
    ValueDiffers,
    /// The operation does not support the value's type.
    WrongType {
        /// The type found.
        #[serde(with = "type_name")]
        found: TypeName,
        /// The type needed.
        #[serde(with = "type_name")]
        needed: TypeName,
    },
    /// The result would exceed the limit on values.
    TooLarge {
        /// Bytes of the result.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// A transaction has locked the key.
    Locked,
    /// The patch does not apply to the document.
    Patch(PatchError),
    /// The sum would be infinite, or not a number.
    NotFinite,
}

/// Serializes a type name as its index in a fixed list, from which deserializing gets a `&'static str` again.
mod type_name {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    const NAMES: [&str; 10] = [
        "null",
        "bool",
        "integer",
        "double",
        "string",
        "bytes",
        "list",
        "object",
        "unknown",
        "integer or double",
    ];

    /// The index of "unknown" in [`NAMES`].
    const UNKNOWN: u8 = 8;

    pub(super) fn serialize<S: Serializer>(name: &&'static str, to: S) -> Result<S::Ok, S::Error> {
        let number = NAMES.iter().position(|n| n == name).and_then(|i| u8::try_from(i).ok());
        to.serialize_u8(number.unwrap_or(UNKNOWN))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<&'static str, D::Error> {
        let number = usize::from(u8::deserialize(from)?);
        NAMES.get(number).copied().ok_or_else(|| D::Error::custom("unknown value type number"))
    }
}

/// The effect of a change on a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// The new value, or none for a deletion.
    Write(Option<Value>),
    /// The operation succeeded without a write, because it would not change the value.
    Unchanged,
    /// The change does not apply to the key's current state.
    Refused(ChangeRefusal),
}

impl Patch {
    /// The effect of this patch on a key's value.
    pub(crate) fn apply(&self, current: Option<&Value>) -> ChangeOutcome {
        // Strings and bytes usually hold JSON as text. A merge patch would silently replace such a value
        // instead of editing it.
        if let Some(found @ ("string" | "bytes")) = current.map(Value::type_name) {
            return ChangeOutcome::Refused(ChangeRefusal::WrongType { found, needed: "object" });
        }
        match self.patched(current) {
            Ok(None) => ChangeOutcome::Refused(ChangeRefusal::NotFound),
            Ok(Some(patched)) if current == Some(&patched) => ChangeOutcome::Unchanged,
            Ok(Some(patched)) => ChangeOutcome::Write(Some(patched)),
            Err(error) => ChangeOutcome::Refused(ChangeRefusal::Patch(error)),
        }
    }
}

impl Change {
    /// The same write, but one that leaves the key's TTL running. A deletion and a change that sets a TTL
    /// stay as they are.
    pub fn keeping_ttl(self) -> Change {
        Change::KeepingTtl(Box::new(match self {
            Change::Put { value, condition } => ValueChange::Put(value, condition),
            Change::TestAndSet { old, new } => ValueChange::TestAndSet(old, new),
            Change::AddOnNumber { by } => ValueChange::AddOnNumber(by),
            Change::AddDelOnList { add, remove } => ValueChange::AddDelOnList(add, remove),
            Change::Patch { patch, condition } => ValueChange::Patch(patch, condition),
            Change::PutFor { .. }
            | Change::Delete { .. }
            | Change::AddOnNumberFor { .. }
            | Change::Increment { .. }
            | Change::SetTtl { .. }
            | Change::KeepingTtl(_) => return self,
        }))
    }

    /// The variant that is logged for a client's change from feature level 7 on. A change that depends on the
    /// old value then keeps the key's TTL running, and an addition refuses a sum that is not finite. Other
    /// changes stay as they are.
    pub fn into_safe_update(self) -> Change {
        match self {
            Change::AddOnNumber { by } => Change::Increment { by, ttl_ms: None },
            Change::AddOnNumberFor { by, ttl_ms } => Change::Increment { by, ttl_ms: Some(ttl_ms) },
            Change::KeepingTtl(ref change) if let ValueChange::AddOnNumber(by) = &**change => {
                Change::Increment { by: by.clone(), ttl_ms: None }
            }
            Change::TestAndSet { .. } | Change::AddDelOnList { .. } | Change::Patch { .. } => {
                self.keeping_ttl()
            }
            Change::Put { .. }
            | Change::PutFor { .. }
            | Change::Delete { .. }
            | Change::SetTtl { .. }
            | Change::KeepingTtl(_)
            | Change::Increment { .. } => self,
        }
    }

    /// The patch that it applies, if it is one.
    pub fn patch(&self) -> Option<&Patch> {
        if let Change::Patch { patch, .. } = self {
            Some(patch)
        } else if let Change::KeepingTtl(change) = self
            && let ValueChange::Patch(patch, _) = &**change
        {
            Some(patch)
        } else {
            None
        }
    }

    /// What it does to the key's TTL, if it writes the key.
    #[inline]
    pub fn ttl_effect(&self) -> TtlEffect {
        match self {
            Change::PutFor { ttl_ms, .. } | Change::SetTtl { ttl_ms: Some(ttl_ms), .. } => {
                TtlEffect::Start(*ttl_ms)
            }
            Change::AddOnNumberFor { ttl_ms, .. } | Change::Increment { ttl_ms: Some(ttl_ms), .. } => {
                TtlEffect::KeepOrStart(*ttl_ms)
            }
            Change::Patch { .. } => TtlEffect::Restart,
            Change::KeepingTtl(_) | Change::Increment { ttl_ms: None, .. } => TtlEffect::Keep,
            Change::Put { .. }
            | Change::Delete { .. }
            | Change::TestAndSet { .. }
            | Change::AddOnNumber { .. }
            | Change::AddDelOnList { .. }
            | Change::SetTtl { ttl_ms: None, .. } => TtlEffect::Remove,
        }
    }

    /// Whether it leaves the value as it is, and changes only the TTL.
    #[inline]
    pub fn changes_only_ttl(&self) -> bool {
        match self {
            Change::SetTtl { .. } => true,
            Change::Put { .. }
            | Change::PutFor { .. }
            | Change::Delete { .. }
            | Change::TestAndSet { .. }
            | Change::AddOnNumber { .. }
            | Change::AddDelOnList { .. }
            | Change::Patch { .. }
            | Change::AddOnNumberFor { .. }
            | Change::Increment { .. }
            | Change::KeepingTtl(_) => false,
        }
    }

    /// Computes the effect of this change on `record`. Values are limited to `value_max_bytes`, and sums also
    /// to [`NUMBER_BYTES_MAX`].
    pub fn apply(&self, record: &Record, value_max_bytes: usize) -> ChangeOutcome {
        let outcome = self.evaluate(record);
        let limit_bytes =
            if self.returns_value() { value_max_bytes.min(NUMBER_BYTES_MAX) } else { value_max_bytes };
        if let ChangeOutcome::Write(Some(value)) = &outcome {
            let size_bytes = value.as_bytes().len();
            if size_bytes > limit_bytes {
                return ChangeOutcome::Refused(ChangeRefusal::TooLarge { size_bytes, limit_bytes });
            }
        }
        outcome
    }

    /// The value of an unconditional put within the size limit. Such a write succeeds whatever the key's
    /// record is, so the caller need not read that first.
    pub(crate) fn blind_write(&self, value_max_bytes: usize) -> Option<&Value> {
        let Change::Put { value, condition: Condition::Always } = self else { return None };
        // A value that is too large is left to `apply`, which refuses it.
        if value.as_bytes().len() > value_max_bytes { None } else { Some(value) }
    }

    /// Whether a transaction commits even if this change is refused. That holds only for an unconditional
    /// deletion, whose refusal means that the key is gone already.
    pub fn is_optional(&self) -> bool {
        matches!(self, Change::Delete { condition: Condition::Always })
    }

    /// Bytes of the values that it carries.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        let len = |v: &Value| v.as_bytes().len();
        match self {
            Change::Delete { .. } | Change::SetTtl { .. } => 0,
            Change::KeepingTtl(change) => match &**change {
                ValueChange::Put(value, _) | ValueChange::AddOnNumber(value) => len(value),
                ValueChange::TestAndSet(a, b) | ValueChange::AddDelOnList(a, b) => len(a) + len(b),
                ValueChange::Patch(patch, _) => len(patch.value()),
            },
            Change::Put { value, .. } | Change::PutFor { value, .. } => len(value),
            Change::TestAndSet { old, new } => len(old) + len(new),
            Change::AddOnNumber { by } | Change::AddOnNumberFor { by, .. } | Change::Increment { by, .. } => {
                len(by)
            }
            Change::Patch { patch, .. } => len(patch.value()),
            Change::AddDelOnList { add, remove } => len(add) + len(remove),
        }
    }

    /// How many bytes it may add to a value beyond [`Change::value_bytes`]. Only the `copy` operation of a
    /// patch adds any.
    #[inline]
    pub fn amplification_bytes(&self) -> usize {
        self.patch().map_or(0, Patch::amplification_bytes)
    }

    /// The number of items that it asks to remove from a list.
    pub fn removed_items(&self) -> usize {
        if let Change::KeepingTtl(change) = self {
            return change.to_change().removed_items();
        }
        let Change::AddDelOnList { remove, .. } = self else { return 0 };
        remove.items().map_or(0, Iterator::count)
    }

    /// The cost of a list edit or a patch, in bytes scanned, which a transaction adds up against a limit.
    /// Zero for other changes.
    pub fn edited_bytes(&self, current: Option<&Value>) -> usize {
        if let Change::KeepingTtl(change) = self {
            return change.to_change().edited_bytes(current);
        }
        let current_bytes = current.map_or(0, |value| value.as_bytes().len());
        if matches!(self, Change::Patch { .. }) {
            // The bytes of all passes over the document. `work_bytes` adds the size of its first argument to
            // the second, so the document's size can be passed in place of the document.
            let passed_bytes = self.work_bytes(None, current_bytes);
            return passed_bytes / PATCH_PASSES_PER_EDIT;
        }
        let Change::AddDelOnList { add, remove } = self else { return 0 };
        let list_bytes = add.as_bytes().len() + remove.as_bytes().len() + current_bytes;
        let search_bytes = self.removed_items() * REMOVED_ITEM_BYTES;
        list_bytes + search_bytes
    }

    /// Whether the reply includes the new value, as that of an addition does. See [`NUMBER_BYTES_MAX`].
    pub fn returns_value(&self) -> bool {
        matches!(self, Change::AddOnNumber { .. } | Change::AddOnNumberFor { .. } | Change::Increment { .. })
            || matches!(self, Change::KeepingTtl(change) if matches!(**change, ValueChange::AddOnNumber(_)))
    }

    /// The effect of this change, without the limit on the size of the result.
    fn evaluate(&self, record: &Record) -> ChangeOutcome {
        let current = record.value.as_ref();
        match self {
            Change::Put { value, condition } | Change::PutFor { value, condition, .. } => {
                match check_condition(*condition, record) {
                    Ok(()) => ChangeOutcome::Write(Some(value.clone())),
                    Err(refusal) => ChangeOutcome::Refused(refusal),
                }
            }
            Change::Delete { condition } => match existing_value(*condition, record) {
                Ok(_) => ChangeOutcome::Write(None),
                Err(refusal) => ChangeOutcome::Refused(refusal),
            },
            Change::TestAndSet { old, new } => match current {
                None => ChangeOutcome::Refused(ChangeRefusal::NotFound),
                Some(value) if value == old => ChangeOutcome::Write(Some(new.clone())),
                Some(_) => ChangeOutcome::Refused(ChangeRefusal::ValueDiffers),
            },
            Change::AddOnNumber { by } | Change::AddOnNumberFor { by, .. } => add_number(current, by),
            Change::Increment { by, .. } => add_finite_number(current, by),
            Change::AddDelOnList { add, remove } => edit_list(current, add, remove),
            Change::Patch { patch, condition } => match check_condition(*condition, record) {
                Ok(()) => patch.apply(current),
                Err(refusal) => ChangeOutcome::Refused(refusal),
            },
            Change::SetTtl { condition, .. } => match existing_value(*condition, record) {
                Ok(value) => ChangeOutcome::Write(Some(value.clone())),
                Err(refusal) => ChangeOutcome::Refused(refusal),
            },
            Change::KeepingTtl(change) => change.to_change().evaluate(record),
        }
    }
}

fn check_condition(condition: Condition, record: &Record) -> Result<(), ChangeRefusal> {
    match (condition, &record.value) {
        (Condition::Always, _) | (Condition::Absent, None) => Ok(()),
        (Condition::Absent, Some(_)) => Err(ChangeRefusal::Exists),
        (Condition::Version(_), None) => Err(ChangeRefusal::NotFound),
        (Condition::Version(expected), Some(_)) if expected == record.version => Ok(()),
        (Condition::Version(_), Some(_)) => Err(ChangeRefusal::VersionDiffers),
    }
}

/// The key's value, for a change that needs both the condition and an existing key.
fn existing_value(condition: Condition, record: &Record) -> Result<&Value, ChangeRefusal> {
    check_condition(condition, record)?;
    record.value.as_ref().ok_or(ChangeRefusal::NotFound)
}

fn wrong_type(found: &Value, needed: TypeName) -> ChangeOutcome {
    ChangeOutcome::Refused(ChangeRefusal::WrongType { found: found.type_name(), needed })
}

/// The nearest double, or an infinity. It converts through decimal text, which would be slow for a huge
/// integer, so the size is checked first.
fn to_double(i: &BigInt) -> f64 {
    if i.bits() > DOUBLE_BITS_MAX {
        return if i.sign() == Sign::Minus { f64::NEG_INFINITY } else { f64::INFINITY };
    }
    i.to_string().parse().unwrap_or(f64::INFINITY)
}

fn is_finite(number: &Value) -> bool {
    number.type_name() != "double" || matches!(number.decode(), Data::Double(double) if double.is_finite())
}

/// Adds `by` to the value. The sum of two integers is an integer, and any other sum is a double.
fn add_number(current: Option<&Value>, by: &Value) -> ChangeOutcome {
    // Nearly all sums are of small integers, which need no allocation but that of the result.
    if let (Some(a), Some(b)) = (current.and_then(Value::as_small_int), by.as_small_int())
        && let Some(sum) = a.checked_add(b)
    {
        return if b == 0 { ChangeOutcome::Unchanged } else { ChangeOutcome::Write(Some(Value::int(sum))) };
    }
    add_decoded(current, by)
}

/// The general case of `add_number`.
fn add_decoded(current: Option<&Value>, by: &Value) -> ChangeOutcome {
    const NUMBER: TypeName = "integer or double";
    // Check the types first, to avoid decoding a huge list only to reject it.
    for operand in current.into_iter().chain([by]) {
        if !matches!(operand.type_name(), "integer" | "double") {
            return wrong_type(operand, NUMBER);
        }
    }
    let Some(current) = current else { return ChangeOutcome::Write(Some(by.clone())) };
    let sum = match (current.decode(), by.decode()) {
        (Data::Int(_) | Data::Double(_), Data::Int(b)) if b == BigInt::ZERO => {
            return ChangeOutcome::Unchanged;
        }
        (Data::Int(_) | Data::Double(_), Data::Double(0.0)) => return ChangeOutcome::Unchanged,
        (Data::Int(a), Data::Int(b)) => Data::Int(a + b),
        (Data::Int(a), Data::Double(b)) => Data::Double(to_double(&a) + b),
        (Data::Double(a), Data::Int(b)) => Data::Double(a + to_double(&b)),
        (Data::Double(a), Data::Double(b)) => Data::Double(a + b),
        // The types were checked above, so these two arms only make the match exhaustive.
        (Data::Int(_) | Data::Double(_), _) => return wrong_type(by, NUMBER),
        _ => return wrong_type(current, NUMBER),
    };
    ChangeOutcome::Write(Some(Value::encode(&sum)))
}

/// Like `add_number`, but refuses a sum that is infinite or not a number.
fn add_finite_number(current: Option<&Value>, by: &Value) -> ChangeOutcome {
    let outcome = add_number(current, by);
    if let ChangeOutcome::Write(Some(sum)) = &outcome
        && !is_finite(sum)
    {
        return ChangeOutcome::Refused(ChangeRefusal::NotFinite);
    }
    outcome
}

/// Prepends the items of `add`, and removes one occurrence of each item of `remove`. It works on the encoded
/// items without decoding them, because a list may have millions and this blocks the event loop.
fn edit_list(current: Option<&Value>, add: &Value, remove: &Value) -> ChangeOutcome {
    let Some(added_items) = add.items() else { return wrong_type(add, "list") };
    let Some(removed_items) = remove.items() else { return wrong_type(remove, "list") };
    let current_items = current.and_then(Value::items);
    if let Some(current) = current
        && current_items.is_none()
    {
        return wrong_type(current, "list");
    }

    // How many occurrences of each item have yet to be removed.
    let mut to_remove: BTreeMap<&[u8], usize> = BTreeMap::new();
    for item in removed_items {
        *to_remove.entry(item).or_default() += 1;
    }
    let has_added = added_items.clone().next().is_some();
    let mut has_removed = false;
    let all_items = added_items.chain(current_items.into_iter().flatten());
    let kept = all_items.filter(|item| {
        let is_removed = take_one(&mut to_remove, item);
        has_removed |= is_removed;
        !is_removed
    });
    let size_hint = add.as_bytes().len() + current.map_or(0, |value| value.as_bytes().len());
    let edited = Value::list(kept, size_hint);
    if current.is_some() && !has_added && !has_removed {
        ChangeOutcome::Unchanged
    } else {
        ChangeOutcome::Write(Some(edited))
    }
}

/// Takes one occurrence of `item` out of a multiset. Returns whether there was one.
#[inline]
fn take_one(counts: &mut BTreeMap<&[u8], usize>, item: &[u8]) -> bool {
    let Some(occurrences) = counts.get_mut(item) else { return false };
    if *occurrences > 1 {
        *occurrences -= 1;
    } else {
        counts.remove(item);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::assert_matches;

    /// An integer of any length in bytes, often at the limit of that length.
    fn integer() -> impl Strategy<Value = BigInt> {
        let near_limit = (0..72u32, -2..=2i8, any::<bool>()).prop_map(|(bits, offset, is_negative)| {
            (BigInt::from(if is_negative { -1 } else { 1 }) << bits) + offset
        });
        prop_oneof![near_limit, any::<i64>().prop_map(BigInt::from), Just(BigInt::ZERO)]
    }

    proptest! {
        #[test]
        fn small_integers_add_up_like_large_ones(a in integer(), b in integer()) {
            let (a, b) = (Value::encode(&Data::Int(a)), Value::encode(&Data::Int(b)));
            prop_assert_eq!(add_number(Some(&a), &b), add_decoded(Some(&a), &b));
        }
    }

    fn with(v: Option<Value>) -> Record {
        Record { version: 7, value: v }
    }
    fn ints(l: &[i64]) -> Value {
        Value::encode(&Data::List(l.iter().map(|i| Data::Int((*i).into())).collect()))
    }

    #[test]
    fn a_missing_number_is_zero_and_adding_zero_changes_nothing() {
        let add = |r: &Record, i| Change::AddOnNumber { by: Value::int(i) }.apply(r, 100);
        assert_eq!(add(&with(None), 0), ChangeOutcome::Write(Some(Value::int(0))));
        assert_eq!(add(&with(Some(Value::int(4))), 3), ChangeOutcome::Write(Some(Value::int(7))));
        assert_eq!(add(&with(Some(Value::int(4))), 0), ChangeOutcome::Unchanged);
        assert_matches!(
            add(&with(Some(Value::string("x"))), 1),
            ChangeOutcome::Refused(ChangeRefusal::WrongType { .. })
        );
    }

    #[test]
    fn an_integer_and_a_double_give_a_double() {
        let by = Value::encode(&Data::Double(0.5));
        let out = Change::AddOnNumber { by }.apply(&with(Some(Value::int(4))), 100);
        assert_eq!(out, ChangeOutcome::Write(Some(Value::encode(&Data::Double(4.5)))));
    }

    #[test]
    fn lists_are_prepended_to_and_lose_first_occurrences() {
        let c = Change::AddDelOnList { add: ints(&[1, 2]), remove: ints(&[2, 9]) };
        assert_eq!(c.apply(&with(Some(ints(&[2, 3]))), 100), ChangeOutcome::Write(Some(ints(&[1, 2, 3]))));
    }

    proptest! {
        #[test]
        fn each_removal_drops_the_first_occurrence(
            old in vec(0i64..4, 0..9), add in vec(0i64..4, 0..4), remove in vec(0i64..5, 0..6)
        ) {
            let mut expected: Vec<i64> = add.iter().chain(&old).copied().collect();
            for d in &remove {
                if let Some(i) = expected.iter().position(|x| x == d) {
                    expected.remove(i);
                }
            }
            let c = Change::AddDelOnList { add: ints(&add), remove: ints(&remove) };
            let out = c.apply(&with(Some(ints(&old))), 1000);
            let is_same = add.is_empty() && expected.len() == old.len();
            prop_assert_eq!(out, if is_same { ChangeOutcome::Unchanged } else { ChangeOutcome::Write(Some(ints(&expected))) });
        }
    }

    #[test]
    fn sums_have_their_own_size_limit() {
        let long = Value::encode(&Data::Int(BigInt::from(1) << (8 * NUMBER_BYTES_MAX)));
        let put = Change::Put { value: long.clone(), condition: Condition::Always };
        assert_matches!(put.apply(&with(None), usize::MAX), ChangeOutcome::Write(_));
        let add = Change::AddOnNumber { by: Value::int(1) }.apply(&with(Some(long.clone())), usize::MAX);
        assert_matches!(
            add,
            ChangeOutcome::Refused(ChangeRefusal::TooLarge { limit_bytes: NUMBER_BYTES_MAX, .. })
        );
        let half = Value::encode(&Data::Double(0.5));
        let sum = Change::AddOnNumber { by: half }.apply(&with(Some(long)), usize::MAX);
        assert_eq!(sum, ChangeOutcome::Write(Some(Value::encode(&Data::Double(f64::INFINITY)))));
    }

    #[test]
    fn conditions_compare_versions() {
        let c = Change::Put { value: Value::int(1), condition: Condition::Version(6) };
        assert_eq!(
            c.apply(&with(Some(Value::int(0))), 100),
            ChangeOutcome::Refused(ChangeRefusal::VersionDiffers)
        );
        let c = Change::Put { value: Value::int(1), condition: Condition::Absent };
        assert_eq!(c.apply(&with(Some(Value::int(0))), 100), ChangeOutcome::Refused(ChangeRefusal::Exists));
        assert_eq!(c.apply(&with(None), 100), ChangeOutcome::Write(Some(Value::int(1))));
    }

    #[test]
    fn results_above_the_limit_are_refused() {
        let c = Change::Put { value: Value::string("too long"), condition: Condition::Always };
        assert_matches!(
            c.apply(&with(None), 5),
            ChangeOutcome::Refused(ChangeRefusal::TooLarge { size_bytes: 9, limit_bytes: 5 })
        );
    }
}
