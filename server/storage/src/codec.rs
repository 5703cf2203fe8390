//! Converts the records of a batch to bytes and back.
//!
//! Records are length-delimited protobuf messages. Log entry payloads and snapshot chunks keep the `postcard`
//! encoding that peer protocol 2 has frozen. Chunks lie in a section of their own, each with its checksum, so
//! that damage to one leaves the other records readable. Decoded keys and values own their bytes.

mod node;
mod schema;

use crate::to_usize;
use bytes::Bytes;
use messages::bounded::DecodeBudget;
use messages::storage::WalRecord;
use paxos::{Ballot, Entry, LogSnapshot, LogUpdate, Membership};
use postcard::ser_flavors::Flavor;
use prost::Message;
use ring::to_u64;
use ring::{NodeId, PartitionId};
use schema::Kind;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use store::{Command, SnapshotChunk};

/// The two sections of a stored batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedBatch {
    /// The records.
    pub records: Vec<u8>,
    /// The data of the chunk records, in their order.
    pub chunks: Vec<u8>,
}

/// The contents of a stored batch.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DecodedBatch {
    /// The records, without the damaged chunks.
    pub records: Vec<WalRecord>,
    /// The partition of each chunk that failed its checksum.
    pub damaged_chunks: Vec<PartitionId>,
}

/// Why records cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// A record is not a valid protobuf message.
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    /// A log entry or a snapshot chunk is not valid.
    #[error("invalid entry or chunk: {0}")]
    Payload(postcard::Error),
    /// A record is of a kind that this release does not know.
    #[error("unknown record kind")]
    UnknownKind,
    /// The named field has a value that this release does not know.
    #[error("invalid {0}")]
    Field(&'static str),
}

/// Room for the encoding of an entry or a record, beyond its keys and values.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// The chunks of a batch that are kept in encoded form. A checkpoint may add twice the size of the other records.
const BUFFERED_CHUNK_BYTES_MAX: usize = 1 << 20;

/// The approximate memory that writing these records takes.
pub fn buffered_bytes(records: &[WalRecord]) -> usize {
    records.iter().map(|record| entry_bytes(record) + ENTRY_OVERHEAD_BYTES).sum()
}

fn entry_bytes(record: &WalRecord) -> usize {
    let (WalRecord::Log { update, .. } | WalRecord::Checkpoint { update, .. }) = record else { return 0 };
    update.entries.iter().map(|(_, entry)| entry.size_bytes() + ENTRY_OVERHEAD_BYTES).sum()
}

/// Encodes the records of a batch.
pub fn encode(records: &[WalRecord]) -> EncodedBatch {
    let (mut encoded, deferred) = encode_start(records);
    deferred.into_iter().for_each(|(chunk, _)| stream_payload(chunk, |part| encoded.chunks.extend(part)));
    encoded
}

/// Passes the encoding of a command or a chunk to `write`, in parts.
pub(crate) fn stream_payload(value: &impl Serialize, write: impl FnMut(&[u8])) {
    postcard::serialize_with_flavor(value, Sink(write))
        .expect("the core's types have lengths that are known in advance");
}

struct Sink<F>(F);

impl<F: FnMut(&[u8])> Flavor for Sink<F> {
    type Output = ();

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        (self.0)(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// Encodes the records of a batch, and its first chunks. The other chunks are returned with their sizes, to be streamed.
pub(crate) fn encode_start(records: &[WalRecord]) -> (EncodedBatch, Vec<(&SnapshotChunk, u64)>) {
    let (mut encoded, mut deferred) = (EncodedBatch::default(), Vec::new());
    // A buffer that grows exists twice.
    encoded.records.reserve(buffered_bytes(records));
    for record in records {
        let (partition, kind) = match record {
            WalRecord::Node(node) => (0, Kind::Node(Box::new(node::encode(node)))),
            WalRecord::Log { partition, update } => (partition.0, Kind::Log(encode_update(update))),
            WalRecord::Chunk { partition, stream, chunk } => {
                let (start, mut bytes, mut hasher) = (encoded.chunks.len(), 0, crc32fast::Hasher::new());
                let mut measure = |part: &[u8]| {
                    bytes += to_u64(part.len());
                    hasher.update(part);
                };
                if deferred.is_empty() && start + chunk.size_bytes() <= BUFFERED_CHUNK_BYTES_MAX {
                    stream_payload(chunk, |part| encoded.chunks.extend(part));
                    measure(&encoded.chunks[start..]);
                } else {
                    stream_payload(chunk, measure);
                    deferred.push((chunk, bytes));
                }
                let checksum = hasher.finalize();
                (partition.0, Kind::Chunk(schema::Chunk { stream: *stream, bytes, checksum }))
            }
            WalRecord::Checkpoint { partition, stream, snapshot, update } => {
                let checkpoint = schema::Checkpoint {
                    stream: *stream,
                    index: snapshot.index,
                    membership_index: snapshot.members.index,
                    members: snapshot.members.nodes.iter().map(node::encode_ref).collect(),
                    led_by: encode_ballot(snapshot.led_by),
                    update: encode_update(update),
                };
                (partition.0, Kind::Checkpoint(Box::new(checkpoint)))
            }
            WalRecord::Remove { partition } => (partition.0, Kind::Remove(())),
            WalRecord::Clear => (0, Kind::Clear(())),
        };
        let record = schema::Record { partition, kind: Some(kind) };
        record.encode_length_delimited(&mut encoded.records).expect("a vector grows as needed");
    }
    (encoded, deferred)
}

/// Decodes the two sections of a batch. The caller has verified the checksum of `records`.
pub fn decode(mut records: Bytes, mut chunks: &[u8]) -> Result<DecodedBatch, DecodeError> {
    let mut decoded = DecodedBatch::default();
    while !records.is_empty() {
        let record = schema::Record::decode_length_delimited(&mut records)?;
        let partition = PartitionId(record.partition);
        decoded.records.push(match record.kind.ok_or(DecodeError::UnknownKind)? {
            Kind::Node(node) => WalRecord::Node(Box::new(node::decode(*node)?)),
            Kind::Log(update) => WalRecord::Log { partition, update: decode_update(update)? },
            Kind::Chunk(chunk) => {
                let data =
                    chunks.split_off(..to_usize(chunk.bytes)).ok_or(DecodeError::Field("chunk size"))?;
                if crc32fast::hash(data) != chunk.checksum {
                    decoded.damaged_chunks.push(partition);
                    continue;
                }
                WalRecord::Chunk { partition, stream: chunk.stream, chunk: decode_payload(data)? }
            }
            Kind::Checkpoint(checkpoint) => {
                let nodes = checkpoint.members.iter().map(node::decode_ref).collect::<Result<_, _>>()?;
                let snapshot = LogSnapshot {
                    index: checkpoint.index,
                    members: Membership { index: checkpoint.membership_index, nodes },
                    led_by: decode_ballot(checkpoint.led_by),
                };
                let update = decode_update(checkpoint.update)?;
                WalRecord::Checkpoint { partition, stream: checkpoint.stream, snapshot, update }
            }
            Kind::Remove(()) => WalRecord::Remove { partition },
            Kind::Clear(()) => WalRecord::Clear,
        });
    }
    Ok(decoded)
}

fn decode_payload<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    // Only the nesting is limited: whatever the node has stored must be read again.
    match DecodeBudget::new(usize::MAX).decode(bytes).map_err(DecodeError::Payload)? {
        (value, []) => Ok(value),
        _ => Err(DecodeError::Field("payload size")),
    }
}

fn encode_ballot(ballot: Ballot) -> schema::Ballot {
    schema::Ballot { round: ballot.round, node: ballot.node.0 }
}

fn decode_ballot(ballot: schema::Ballot) -> Ballot {
    Ballot { round: ballot.round, node: NodeId(ballot.node) }
}

fn encode_update(update: &LogUpdate<Command>) -> schema::LogUpdate {
    let entries = update.entries.iter().map(|(accepted_by, entry)| {
        let fields = schema::EntryFields {
            accepted_by: (*accepted_by != update.promised).then(|| encode_ballot(*accepted_by)),
            created_by: (entry.created_by != *accepted_by).then(|| encode_ballot(entry.created_by)),
            ..Default::default()
        };
        let mut bytes = 0;
        stream_payload(&entry.command, |part| bytes += part.len());
        schema::Entry { fields, source: Some((Arc::clone(entry), bytes)) }
    });
    schema::LogUpdate {
        promised: encode_ballot(update.promised),
        chosen: update.chosen,
        chosen_by_all: update.chosen_by_all,
        accepted_up_to: update.accepted_up_to,
        after: update.after,
        entries: entries.collect(),
    }
}

fn decode_update(update: schema::LogUpdate) -> Result<LogUpdate<Command>, DecodeError> {
    let promised = decode_ballot(update.promised);
    let entries = update.entries.into_iter().map(|schema::Entry { fields: entry, .. }| {
        let accepted_by = entry.accepted_by.map_or(promised, decode_ballot);
        let created_by = entry.created_by.map_or(accepted_by, decode_ballot);
        Ok((accepted_by, Arc::new(Entry { created_by, command: decode_payload(&entry.payload)? })))
    });
    Ok(LogUpdate {
        promised,
        chosen: update.chosen,
        chosen_by_all: update.chosen_by_all,
        accepted_up_to: update.accepted_up_to,
        after: update.after,
        entries: entries.collect::<Result<_, DecodeError>>()?,
    })
}
