//! Conversions of values and conditions between the client API and the core.
//!
//! Invariants:
//! 1. `value_from_wire(value_to_wire(v))` is `v` for every value that the store accepts.
//! 2. Client input never causes a panic: an invalid value is a [`WireError`].
//! 3. No conversion builds a [`Data`] tree: the only tree is the protobuf message, whose size is known
//!    beforehand.

use crate::scan::{MAP_FIRST_BYTES, MAP_NEXT_BYTES};
use crate::v1;
use crate::v1::condition::Kind as ConditionKind;
use crate::v1::value::Kind;
use bytes::Bytes;
use num_bigint::BigInt;
use store::value::{DEPTH_MAX, View};
use store::{Condition, Data, Value, ValueError};
use tonic::codegen::http::{HeaderMap, HeaderName};

/// A conflicting value longer than this is not part of an error.
pub const CONFLICT_VALUE_BYTES_MAX: usize = 1024;

/// Values nested deeper than this are sent as `encoded_value`. Each level takes up to three nested messages,
/// and most protobuf libraries allow only 100.
pub const INLINE_DEPTH_MAX: usize = 30;

/// Copying so few bytes costs no more than sharing them between threads.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// Why a client's message cannot be converted to a core type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The value is missing, or its kind is unknown.
    #[error("a value without a known type")]
    NoValue,
    /// A big integer without bytes.
    #[error("a big_integer_value of 0 bytes")]
    EmptyInteger,
    /// A `oneof` is unset, or a `oneof` or enum has an unknown kind.
    #[error("a {0} without a known kind")]
    NoKind(&'static str),
    /// More than one field of an operation is set.
    #[error("an Operation with more than one kind")]
    SeveralKinds,
    /// An operation in a collection is outside a transaction on one, or inside another such operation.
    #[error(
        "an Operation of the kind 'item' outside a call of Execute, Commit or Combine with a 'collection'"
    )]
    MisplacedItem,
    /// A check is outside a commit, follows another kind of operation, or has one beside it.
    #[error("an Operation of the kind 'check' that is not alone among the first operations of a commit")]
    MisplacedCheck,
    /// A put with a TTL lacks one of its parts, or has a lease or another kind beside it.
    #[error("a put_for without a put or a TTL, or with a lease or a second kind")]
    BadTtl,
    /// A range inside an edit is reversed.
    #[error("a range with 'reverse' inside an edit")]
    ReverseInEdit,
    /// A range in the order of creation has another order too, or is inside an edit.
    #[error("a range with 'created_until' inside an edit, or with 'after' or 'reverse'")]
    MisplacedCreatedUntil,
    /// An enum value other than `NULL_VALUE`.
    #[error("a null_value other than NULL_VALUE")]
    BadNull,
    /// `encoded_value` is not the encoding of a value.
    #[error("an encoded_value that is {0}")]
    Encoded(#[from] ValueError),
    /// Nested too deeply.
    #[error("a value nested deeper than {DEPTH_MAX} levels")]
    TooDeep,
    /// A transaction or an edit asks for a stale read.
    #[error("a stale read inside a transaction")]
    StaleInTransaction,
    /// `absent: false`, or a condition without a kind.
    #[error("a condition that is neither absent = true nor a version")]
    BadCondition,
    /// A span is missing, or names no keys.
    #[error("a span without key, prefix or from_to; the prefix \"\" means all keys")]
    NoSpan,
}

/// Converts a client's value to the stored form.
pub fn value_from_wire(wire: Option<v1::Value>) -> Result<Value, WireError> {
    Ok(match wire.and_then(|v| v.kind).ok_or(WireError::NoValue)? {
        Kind::StringValue(s) => Value::string(&s),
        Kind::BytesValue(b) => Value::bytes(&b),
        Kind::IntegerValue(i) => Value::int(i),
        Kind::EncodedValue(b) => Value::try_from_bytes(&b)?,
        Kind::BigIntegerValue(b) if b.is_empty() => return Err(WireError::EmptyInteger),
        Kind::BigIntegerValue(b) => Value::encode(&Data::Int(BigInt::from_signed_bytes_be(&b))),
        Kind::DoubleValue(d) => Value::encode(&Data::Double(d)),
        Kind::BoolValue(b) => Value::encode(&Data::Bool(b)),
        Kind::NullValue(0) => Value::encode(&Data::Null),
        Kind::NullValue(_) => return Err(WireError::BadNull),
        Kind::ListValue(list) => list_from_wire(list.values)?,
        Kind::ObjectValue(object) => {
            Value::try_object(object.fields, |v| value_from_wire(Some(v))).map_err(of_container)?
        }
    })
}

/// Converts a client's list to the stored form.
pub fn list_from_wire(wire: Vec<v1::Value>) -> Result<Value, WireError> {
    Value::try_list(wire, |v| value_from_wire(Some(v))).map_err(of_container)
}

/// Excessive depth is an error of the whole value, not of an `encoded_value` inside it.
fn of_container(e: WireError) -> WireError {
    if e == WireError::Encoded(ValueError::TooDeep) { WireError::TooDeep } else { e }
}

/// The header with which a gRPC call asks for [`ValueForm::Stored`].
pub const VALUES_HEADER: &str = "x-kvnode-values";
/// Its value.
pub const ENCODED_VALUES: &str = "encoded";

/// How a response carries its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueForm {
    /// As [`value_to_wire`] converts them.
    Tree,
    /// As `encoded_value`, for the node's own transcoder and for a client that sends [`VALUES_HEADER`].
    Stored,
}

impl ValueForm {
    /// The form that a gRPC call asks for.
    #[inline]
    pub fn of(headers: &HeaderMap) -> ValueForm {
        static NAME: HeaderName = HeaderName::from_static(VALUES_HEADER);
        if headers.get(&NAME).is_some_and(|form| form == ENCODED_VALUES) {
            ValueForm::Stored
        } else {
            ValueForm::Tree
        }
    }

    /// Whether a value is sent as `encoded_value` in this form.
    pub fn encodes(self, value: &Value) -> bool {
        self == ValueForm::Stored || value.shape().depth > INLINE_DEPTH_MAX
    }

    /// Converts a stored value to this form.
    pub fn convert(self, value: &Value) -> v1::Value {
        if !self.encodes(value) {
            return view_to_wire(value.view());
        }
        v1::Value { kind: Some(Kind::EncodedValue(encoding_of(value))) }
    }
}

/// The stored encoding of a value. A large one is shared instead of copied.
pub fn encoding_of(value: &Value) -> Bytes {
    struct Shared(Value);
    impl AsRef<[u8]> for Shared {
        fn as_ref(&self) -> &[u8] {
            self.0.as_bytes()
        }
    }
    if value.as_bytes().len() > COPIED_BYTES_MAX {
        Bytes::from_owner(Shared(value.clone()))
    } else {
        Bytes::copy_from_slice(value.as_bytes())
    }
}

/// Converts a value for a request, without a tree for a list or an object.
pub fn value_for_request(value: &Value) -> v1::Value {
    let is_container = matches!(value.type_name(), "list" | "object");
    if is_container { ValueForm::Stored.convert(value) } else { value_to_wire(value) }
}

/// Converts a stored value to its protobuf form.
pub fn value_to_wire(value: &Value) -> v1::Value {
    ValueForm::Tree.convert(value)
}

/// The memory that [`value_to_wire`] takes for lists and objects, without the contents of strings and bytes.
pub fn wire_tree_bytes(value: &Value) -> usize {
    let shape = value.shape();
    if shape.depth > INLINE_DEPTH_MAX {
        return 0;
    }
    // The allocation of a short string is rounded up to eight bytes.
    let element_bytes = size_of::<v1::Value>() + 8;
    shape.elements * element_bytes
        + shape.objects * MAP_FIRST_BYTES
        + (shape.members - shape.objects) * MAP_NEXT_BYTES
}

/// Converts a client's condition. A missing condition always holds.
pub fn condition_from_wire(wire: Option<v1::Condition>) -> Result<Condition, WireError> {
    match wire.map(|c| c.kind) {
        None => Ok(Condition::Always),
        Some(Some(ConditionKind::Absent(true))) => Ok(Condition::Absent),
        Some(Some(ConditionKind::Version(v))) => Ok(Condition::Version(v)),
        Some(Some(ConditionKind::Absent(false)) | None) => Err(WireError::BadCondition),
    }
}

/// Converts a condition to its protobuf form.
pub fn condition_to_wire(condition: Condition) -> Option<v1::Condition> {
    let kind = match condition {
        Condition::Always => return None,
        Condition::Absent => ConditionKind::Absent(true),
        Condition::Version(v) => ConditionKind::Version(v),
    };
    Some(v1::Condition { kind: Some(kind) })
}

/// Converts a value or a part of one to its protobuf form, at any depth.
pub fn view_to_wire(view: View<'_>) -> v1::Value {
    let kind = match view {
        View::Null => Kind::NullValue(0),
        View::Bool(b) => Kind::BoolValue(b),
        View::Int(i) => match i64::try_from(&i) {
            Ok(i) => Kind::IntegerValue(i),
            Err(_) => Kind::BigIntegerValue(i.to_signed_bytes_be().into()),
        },
        View::Double(d) => Kind::DoubleValue(d),
        View::String(s) => Kind::StringValue(s.to_owned()),
        View::Bytes(b) => Kind::BytesValue(Bytes::copy_from_slice(b)),
        View::List(elements) => {
            let mut values = Vec::with_capacity(elements.clone().count());
            values.extend(elements.map(view_to_wire));
            Kind::ListValue(v1::ListValue { values })
        }
        View::Object(members) => {
            let mut object = v1::ObjectValue::default();
            object.fields.extend(members.map(|(name, member)| (name.to_owned(), view_to_wire(member))));
            Kind::ObjectValue(object)
        }
    };
    v1::Value { kind: Some(kind) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message;
    use std::collections::BTreeMap;

    fn any_data() -> impl Strategy<Value = Data> {
        let leaf = prop_oneof![
            Just(Data::Null),
            any::<bool>().prop_map(Data::Bool),
            any::<i128>().prop_map(|i| Data::Int(i.into())),
            any::<i64>().prop_map(|i| Data::Int(i.into())),
            any::<f64>().prop_map(Data::Double),
            ".{0,12}".prop_map(Data::String),
            proptest::collection::vec(any::<u8>(), 0..12).prop_map(Data::Bytes),
        ];
        leaf.prop_recursive(6, 48, 5, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..5).prop_map(Data::List),
                proptest::collection::btree_map(".{0,5}", inner, 0..5).prop_map(Data::Object),
            ]
        })
    }

    fn through_bytes(v: &Value) -> Value {
        let bytes = v1::PutRequest { key: "k".into(), value: Some(value_to_wire(v)), ..Default::default() }
            .encode_to_vec();
        let back = v1::PutRequest::decode(&bytes[..]).expect("own encoding");
        value_from_wire(back.value).expect("a value")
    }

    proptest! {
        #[test]
        fn values_round_trip(d in any_data()) {
            let v = Value::encode(&d);
            prop_assert_eq!(through_bytes(&v), v);
        }

        #[test]
        fn any_bytes_are_a_value_or_an_error(b: Vec<u8>) {
            if let Ok(wire) = v1::Value::decode(&b[..]) {
                let _ = value_from_wire(Some(wire));
            }
        }

        #[test]
        fn an_integer_in_too_many_bytes_is_the_same_integer(i: i64, extra in 0usize..4) {
            let mut b = vec![if i < 0 { 0xff } else { 0 }; extra];
            b.extend_from_slice(&i.to_be_bytes());
            let wire = v1::Value { kind: Some(Kind::BigIntegerValue(b.into())) };
            prop_assert_eq!(value_from_wire(Some(wire)), Ok(Value::int(i)));
        }

        #[test]
        fn conditions_round_trip(v: u64) {
            for c in [Condition::Always, Condition::Absent, Condition::Version(v)] {
                prop_assert_eq!(condition_from_wire(condition_to_wire(c)), Ok(c));
            }
        }
    }

    fn nested(levels: usize, wrap: impl Fn(Data) -> Data) -> Value {
        Value::encode(&(0..levels).fold(Data::Null, |d, _| wrap(d)))
    }

    #[test]
    fn values_of_every_allowed_depth_pass() {
        let object = |d| Data::Object(BTreeMap::from([("m".to_owned(), d)]));
        for levels in [1, INLINE_DEPTH_MAX, INLINE_DEPTH_MAX + 1, DEPTH_MAX] {
            for v in [nested(levels, |d| Data::List(vec![d])), nested(levels, object)] {
                assert_eq!(through_bytes(&v), v, "{levels} levels");
            }
        }
    }

    #[test]
    fn the_stored_form_of_a_value_has_no_tree() {
        for value in [Value::int(1), Value::string(""), nested(3, |d| Data::List(vec![d]))] {
            let wire = ValueForm::Stored.convert(&value);
            assert_eq!(wire.kind, Some(Kind::EncodedValue(Bytes::copy_from_slice(value.as_bytes()))));
            assert_eq!(value_from_wire(Some(wire)), Ok(value));
        }
    }

    #[test]
    fn an_encoded_value_inside_a_list_may_not_smuggle_depth() {
        let deep = nested(DEPTH_MAX, |d| Data::List(vec![d]));
        let wire = v1::Value { kind: Some(Kind::EncodedValue(Bytes::copy_from_slice(deep.as_bytes()))) };
        assert_eq!(list_from_wire(vec![wire]), Err(WireError::TooDeep));
    }

    #[test]
    fn a_value_without_a_kind_is_rejected() {
        assert_eq!(value_from_wire(None), Err(WireError::NoValue));
        assert_eq!(value_from_wire(Some(v1::Value { kind: None })), Err(WireError::NoValue));
        let empty = v1::Value { kind: Some(Kind::BigIntegerValue(Bytes::new())) };
        assert_eq!(value_from_wire(Some(empty)), Err(WireError::EmptyInteger));
    }
}
