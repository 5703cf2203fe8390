//! Measures a protobuf request before it is decoded. That *scan* has nothing to do with a scan of keys.
//!
//! An empty element of a repeated field is two bytes on the wire and over a hundred in memory, so the length
//! of a request does not bound what decoding it allocates. The scan walks the wire bytes with the schema from
//! the descriptors, allocates nothing, and gives the counts that have limits and an estimate of the decoded
//! size.
//!
//! Invariants:
//! 1. The scan visits every field that prost would decode. A message that it cannot walk must not be decoded:
//!    prost checks the length of a nested message only after it has decoded the fields that overrun it.
//! 2. Every repeated field of every request adds to the estimate, including fields that are added to the
//!    `.proto` files later.

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, ServiceDescriptorProto};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Shorter messages need no scan: they decode to a few hundred kilobytes at most, and their counts are
/// checked afterwards.
pub const SCANNED_BYTES_MIN: usize = 1 << 10;
/// Above prost's own limit of 100, so that prost decides which messages are too deep.
const DEPTH_MAX: usize = 128;

/// What the first and each further element of a repeated field allocate. A `Vec` starts with four slots and
/// then doubles; a `BTreeMap` starts with a node of eleven slots and keeps its nodes about half full.
#[derive(Clone, Copy, Debug, Default)]
struct ElementCost {
    first_bytes: usize,
    next_bytes: usize,
}

/// A `kvnode.v1.Value`, a string or bytes.
const SMALL_ELEMENT: ElementCost = ElementCost { first_bytes: 192, next_bytes: 96 };
/// An operation or a comparison, together with the form that the core takes it in.
const MESSAGE_ELEMENT: ElementCost = ElementCost { first_bytes: 1024, next_bytes: 512 };
/// A member of an object.
pub(crate) const MAP_FIRST_BYTES: usize = 768;
pub(crate) const MAP_NEXT_BYTES: usize = 160;
/// A number, which may take a single byte of a packed field.
const NUMBER_BYTES: usize = 16;

/// What a request contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The memory for the elements of repeated fields. The contents of strings and bytes are not included:
    /// the length of the request bounds those.
    pub decoded_bytes: usize,
    /// The operations of a batch or transaction, or the conditions and operations of an edit at all levels.
    pub operations: usize,
    /// The operations of an etcd transaction as etcd counts them: its longest list, plus the count of its
    /// largest nested one.
    pub etcd_operations: usize,
    /// The items that a top-level `AddDelOnListRequest` removes.
    pub removed_items: usize,
}

/// Why a message cannot be scanned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanError {
    /// A key, a number or a skipped field is invalid.
    #[error(transparent)]
    Encoding(#[from] prost::DecodeError),
    /// A field is longer than the message around it.
    #[error("failed to decode Protobuf message: buffer underflow")]
    Truncated,
    /// Messages are nested too deeply.
    #[error("failed to decode Protobuf message: recursion limit reached")]
    TooDeep,
}

/// The count of a [`Tally`] that the elements of a field add to.
#[derive(Clone, Copy, Debug)]
enum Counter {
    Operations,
    /// One of the three lists of an etcd transaction.
    EtcdList(usize),
    RemovedItems,
}

impl Counter {
    fn of(message: &str, field: &str) -> Option<Counter> {
        match (message, field) {
            (".kvnode.v1.BatchRequest" | ".kvnode.v1.ExecuteRequest", "operations")
            | (".kvnode.v1.CombineRequest", "calls")
            | (".kvnode.v1.EditRequest", "conditions" | "then" | "otherwise") => Some(Counter::Operations),
            (".etcdserverpb.TxnRequest", "compare") => Some(Counter::EtcdList(0)),
            (".etcdserverpb.TxnRequest", "success") => Some(Counter::EtcdList(1)),
            (".etcdserverpb.TxnRequest", "failure") => Some(Counter::EtcdList(2)),
            (".kvnode.v1.AddDelOnListRequest", "remove") => Some(Counter::RemovedItems),
            _ => None,
        }
    }
}

/// A field that is repeated or holds a message. Other fields are skipped.
#[derive(Debug)]
struct Field {
    number: u32,
    /// The index of its type in [`Schema::messages`].
    message: Option<usize>,
    is_number: bool,
    cost: ElementCost,
    counter: Option<Counter>,
}

/// The messages of all services.
#[derive(Debug)]
pub struct Schema {
    messages: Vec<Vec<Field>>,
    /// The index of each message type by its full name, which begins with a dot.
    names: BTreeMap<String, usize>,
    /// The index of the request type for each method's path.
    requests: BTreeMap<String, usize>,
}

/// A `FileDescriptorSet` without the comments and source positions, which are most of its bytes.
#[derive(Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    file: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, optional, tag = "2")]
    package: Option<String>,
    #[prost(message, repeated, tag = "4")]
    message_type: Vec<DescriptorProto>,
    #[prost(message, repeated, tag = "6")]
    service: Vec<ServiceDescriptorProto>,
}

fn descriptors() -> impl Iterator<Item = File> {
    [crate::v1::FILE_DESCRIPTOR_SET, crate::etcd::FILE_DESCRIPTOR_SET]
        .into_iter()
        .flat_map(|set| Files::decode(set).expect("the descriptors are generated").file)
}

fn collect_types(prefix: &str, types: Vec<DescriptorProto>, all: &mut BTreeMap<String, DescriptorProto>) {
    for mut message in types {
        let name = format!("{prefix}.{}", message.name());
        collect_types(&name, core::mem::take(&mut message.nested_type), all);
        all.insert(name, message);
    }
}

impl Field {
    fn new(owner: &str, field: &FieldDescriptorProto, types: &BTreeMap<String, DescriptorProto>) -> Field {
        let message = types.keys().position(|name| name == field.type_name());
        let is_map =
            types.get(field.type_name()).and_then(|t| t.options.as_ref()).is_some_and(|o| o.map_entry());
        let is_number = !matches!(field.r#type(), Type::Message | Type::String | Type::Bytes);
        let cost = if field.label() != Label::Repeated {
            ElementCost::default()
        } else if is_number {
            ElementCost { first_bytes: NUMBER_BYTES, next_bytes: NUMBER_BYTES }
        } else if is_map {
            ElementCost { first_bytes: MAP_FIRST_BYTES, next_bytes: MAP_NEXT_BYTES }
        } else if message.is_none() || field.type_name() == ".kvnode.v1.Value" {
            SMALL_ELEMENT
        } else {
            MESSAGE_ELEMENT
        };
        let counter = Counter::of(owner, field.name());
        Field { number: field.number().unsigned_abs(), message, is_number, cost, counter }
    }
}

impl Schema {
    /// The schema of `kvnode.v1` and of etcd's API. The first call builds it.
    pub fn get() -> &'static Schema {
        static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::build);
        &SCHEMA
    }

    fn build() -> Schema {
        let (mut types, mut inputs) = (BTreeMap::new(), Vec::new());
        for file in descriptors() {
            let package = file.package().to_owned();
            for service in &file.service {
                let path = |method: &str| format!("/{package}.{}/{method}", service.name());
                inputs.extend(service.method.iter().map(|m| (path(m.name()), m.input_type().to_owned())));
            }
            collect_types(&format!(".{package}"), file.message_type, &mut types);
        }
        let fields = |(name, message): (&String, &DescriptorProto)| {
            let scanned =
                message.field.iter().filter(|f| f.label() == Label::Repeated || f.r#type() == Type::Message);
            scanned.map(|f| Field::new(name, f, &types)).collect()
        };
        let index = |(path, input): (String, String)| Some((path, types.keys().position(|n| *n == input)?));
        Schema {
            messages: types.iter().map(fields).collect(),
            names: types.keys().cloned().zip(0..).collect(),
            requests: inputs.into_iter().filter_map(index).collect(),
        }
    }

    /// Measures the request of the method at `path`. The tally of an unknown method is empty.
    ///
    /// # Errors
    ///
    /// A [`ScanError`] if `message` is not valid protobuf.
    pub fn scan(&self, path: &str, message: &[u8]) -> Result<Tally, ScanError> {
        self.tally(self.requests.get(path), message)
    }

    /// Measures a message of the type with this full name.
    ///
    /// # Errors
    ///
    /// A [`ScanError`] if `message` is not valid protobuf.
    pub fn scan_type(&self, name: &str, message: &[u8]) -> Result<Tally, ScanError> {
        self.tally(self.names.get(&format!(".{name}")), message)
    }

    fn tally(&self, kind: Option<&usize>, message: &[u8]) -> Result<Tally, ScanError> {
        let mut tally = Tally::default();
        if let Some(&kind) = kind {
            tally.etcd_operations = self.walk(kind, message, 0, &mut tally)?;
        }
        Ok(tally)
    }

    /// Adds one message to the tally and returns its count of etcd operations.
    fn walk(
        &self,
        kind: usize,
        mut rest: &[u8],
        depth: usize,
        tally: &mut Tally,
    ) -> Result<usize, ScanError> {
        if depth > DEPTH_MAX {
            return Err(ScanError::TooDeep);
        }
        let (mut etcd_lists, mut etcd_nested) = ([0; 3], 0);
        // Encoders write the elements of a field together. Interleaved fields are only overestimated.
        let mut previous = 0;
        while !rest.is_empty() {
            let (number, wire_type) = decode_key(&mut rest)?;
            let before = rest.len();
            let field = self.messages[kind].iter().find(|f| f.number == number);
            let nested = field.and_then(|f| f.message).filter(|_| wire_type == WireType::LengthDelimited);
            if let Some(nested) = nested {
                let length = usize::try_from(decode_varint(&mut rest)?).unwrap_or(usize::MAX);
                let (content, after) = rest.split_at_checked(length).ok_or(ScanError::Truncated)?;
                etcd_nested = etcd_nested.max(self.walk(nested, content, depth + 1, tally)?);
                rest = after;
            } else {
                skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
            }
            let Some(field) = field else { continue };
            let is_first = core::mem::replace(&mut previous, number) != number;
            let element_bytes = if is_first { field.cost.first_bytes } else { field.cost.next_bytes };
            // Each byte of a packed field may be a number of its own.
            let elements = if field.is_number { before - rest.len() } else { 1 };
            tally.decoded_bytes = tally.decoded_bytes.saturating_add(elements.saturating_mul(element_bytes));
            match field.counter {
                Some(Counter::Operations) => tally.operations += 1,
                Some(Counter::EtcdList(list)) => etcd_lists[list] += 1,
                Some(Counter::RemovedItems) if depth == 0 => tally.removed_items += 1,
                Some(Counter::RemovedItems) | None => {}
            }
        }
        Ok(etcd_lists.into_iter().fold(0, usize::max) + etcd_nested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::etcdserverpb::{self as etcd, request_op::Request};
    use crate::v1;
    use proptest::prelude::*;

    const BATCH: &str = "/kvnode.v1.Kv/Batch";

    fn scan(path: &str, message: &impl Message) -> Tally {
        Schema::get().scan(path, &message.encode_to_vec()).expect("valid protobuf")
    }

    #[test]
    fn operations_are_counted_at_every_level() {
        let operations = vec![v1::Operation::default(); 7];
        assert_eq!(scan(BATCH, &v1::BatchRequest { operations: operations.clone() }).operations, 7);
        let execute = v1::ExecuteRequest { operations, ..Default::default() };
        assert_eq!(scan("/kvnode.v1.Transactions/Execute", &execute).operations, 7);
        let inner = v1::EditRequest { conditions: vec![v1::Compare::default(); 3], ..Default::default() };
        let nested = v1::EditOperation::from(v1::edit_operation::Kind::Edit(inner));
        let edit =
            v1::EditRequest { then: vec![nested.clone()], otherwise: vec![nested], ..Default::default() };
        assert_eq!(scan("/kvnode.v1.Collections/Edit", &edit).operations, 8);
    }

    #[test]
    fn a_nested_etcd_transaction_adds_to_the_longest_list_around_it() {
        let inner = etcd::TxnRequest { compare: vec![etcd::Compare::default(); 100], ..Default::default() };
        let nested = etcd::RequestOp { request: Some(Request::RequestTxn(inner)) };
        let (success, failure) = (vec![nested; 3], vec![etcd::RequestOp::default(); 28]);
        let txn = etcd::TxnRequest { compare: Vec::new(), success, failure };
        assert_eq!(scan("/etcdserverpb.KV/Txn", &txn).etcd_operations, 128);
    }

    #[test]
    fn a_field_that_overruns_its_parent_is_an_error() {
        assert_eq!(Schema::get().scan(BATCH, &[0x0a, 2, 0x32, 2, 0x12, 0]), Err(ScanError::Truncated));
    }

    /// A stream of requests is not scanned. That of calls is never decoded as a whole: `packed` takes one
    /// call at a time.
    #[test]
    fn no_stream_of_requests_has_repeated_messages() {
        fn is_flat(schema: &Schema, kind: usize) -> bool {
            let is_cheap = |f: &Field| f.cost.next_bytes <= NUMBER_BYTES;
            schema.messages[kind].iter().all(|f| is_cheap(f) && f.message.is_none_or(|m| is_flat(schema, m)))
        }
        let schema = Schema::get();
        for file in descriptors() {
            for service in &file.service {
                for method in service.method.iter().filter(|m| m.client_streaming()) {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    assert!(
                        path == crate::packed::EXCHANGE || is_flat(schema, schema.requests[&path]),
                        "{path}"
                    );
                }
            }
        }
    }

    proptest! {
        #[test]
        fn whatever_prost_decodes_is_scanned_with_the_same_count(
            bytes in proptest::collection::vec(prop::sample::select(vec![0u8, 1, 2, 4, 0x0a, 0x10, 0x12, 0x13, 0x14]), 0..12),
        ) {
            let scanned = Schema::get().scan(BATCH, &bytes);
            if let Ok(batch) = v1::BatchRequest::decode(&bytes[..]) {
                prop_assert_eq!(scanned.map(|t| t.operations), Ok(batch.operations.len()));
            }
        }
    }
}
