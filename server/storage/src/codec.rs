//! Converts the records of a WAL batch to bytes and back.
//!
//! Records are length-delimited protobuf messages. Log entry payloads and snapshot chunks keep the `postcard`
//! encoding that peer protocol 2 has frozen. Chunks lie in a section of their own, each with its checksum, so
//! that damage to one leaves the other records readable. Decoded keys and values own their bytes.

mod node;
mod schema;
mod section;

use crate::to_usize;
use bytes::Bytes;
use messages::bounded::{DecodeBudget, PostcardError, cause_of};
use messages::storage::{RecordTimes, WalRecord};
use paxos::shared::TableRow;
use paxos::{Ballot, Entry, LogSnapshot, LogUpdate, Membership};
use prost::encoding::{WireType, encode_key, encode_varint};
use prost::{Message, length_delimiter_len};
use ring::{NodeId, PartitionId, to_u64};
use schema::Kind;
use section::{Section, stream_payload};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use store::Command;
use store::expiry::starts::TtlAges;
use store::ttl::KeyAge;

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
    #[error("invalid entry or chunk: {}", cause_of(.0))]
    Payload(PostcardError),
    /// A record is of a kind that this release does not know.
    #[error("unknown record kind")]
    UnknownKind,
    /// The named field has a value that this release does not know.
    #[error("invalid {0}")]
    Field(&'static str),
}

/// Room for the encoding of an entry or a record, beyond its keys and values.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// Up to this many bytes of a batch's chunks are buffered in encoded form, and the rest is encoded as it is
/// written (`section`). The chunks of a checkpoint may be twice the size of the other records.
const BUFFERED_CHUNK_BYTES_MAX: usize = 1 << 20;
/// A larger entry is written without a buffer.
const BUFFERED_ENTRY_BYTES_MAX: usize = 64 << 10;

/// The approximate memory that these records hold until they are written, in a buffer or as their entries.
pub fn held_bytes(records: &[WalRecord]) -> usize {
    size_estimate(records, usize::MAX)
}

fn size_estimate(records: &[WalRecord], entry_bytes_max: usize) -> usize {
    let entries_bytes = |record: &WalRecord| {
        let (WalRecord::Log { update, .. }
        | WalRecord::Checkpoint { update, .. }
        | WalRecord::SharedCheckpoint { update, .. }) = record
        else {
            return 0;
        };
        update.entries.iter().map(|(_, e)| e.wire_bytes().min(entry_bytes_max) + ENTRY_OVERHEAD_BYTES).sum()
    };
    records.iter().map(|record| entries_bytes(record) + ENTRY_OVERHEAD_BYTES).sum()
}

/// Encodes the records of a batch.
pub fn encode(records: &[WalRecord]) -> EncodedBatch {
    let (mut encoded, (records, chunks, _)) = (EncodedBatch::default(), encode_sections(records));
    records.stream(&mut |part| encoded.records.extend(part));
    chunks.iter().for_each(|chunk| chunk.stream(&mut |part| encoded.chunks.extend(part)));
    encoded
}

/// Encodes a batch as the section of its records, one section for each chunk, and the chunks' total size. A
/// `Section` buffers small payloads, and encodes large ones only when it is written.
pub(crate) fn encode_sections(records: &[WalRecord]) -> (Section<'_>, Vec<Section<'_>>, u64) {
    let (mut out, mut chunks, mut chunks_bytes) = (Section::default(), Vec::new(), 0);
    // The buffer is reserved at once, because one that grows briefly exists twice.
    out.buffer.reserve(size_estimate(records, BUFFERED_ENTRY_BYTES_MAX));
    // A `WalRecord::Times` is stored as a field of the record that follows it.
    let mut times = None;
    for record in records {
        // A record that belongs to no partition stores the number 0.
        let (partition, kind) =
            match record {
                WalRecord::Times(next) => {
                    times = Some(encode_times(next));
                    continue;
                }
                WalRecord::Node(node) => (0, Kind::Node(Box::new(node::encode(node)))),
                WalRecord::Log { partition, update } => {
                    encode_update(&mut out, *partition, times.take(), None, update);
                    continue;
                }
                WalRecord::Chunk { partition, stream, chunk } => {
                    let mut data = Section::default();
                    data.put(chunk, to_usize(chunks_bytes) + chunk.wire_bytes() <= BUFFERED_CHUNK_BYTES_MAX);
                    let (bytes, checksum) = data.measure();
                    chunks_bytes += bytes;
                    chunks.push(data);
                    (partition.0, Kind::Chunk(schema::Chunk { stream: *stream, bytes, checksum }))
                }
                WalRecord::Checkpoint { partition, stream, snapshot, update } => {
                    let checkpoint = schema::Checkpoint { stream: *stream, ..encode_snapshot(snapshot) };
                    encode_update(
                        &mut out,
                        *partition,
                        times.take(),
                        Some((schema::CHECKPOINT_TAG, checkpoint)),
                        update,
                    );
                    continue;
                }
                WalRecord::SharedCheckpoint { log, snapshot, table, update } => {
                    let row = |(id, TableRow { index, is_joined }): (PartitionId, TableRow)| {
                        schema::TableRow { partition: id.0, index, is_joined }
                    };
                    let checkpoint = schema::Checkpoint {
                        table: table.rows().map(row).collect(),
                        ..encode_snapshot(snapshot)
                    };
                    encode_update(
                        &mut out,
                        *log,
                        times.take(),
                        Some((schema::SHARED_CHECKPOINT_TAG, checkpoint)),
                        update,
                    );
                    continue;
                }
                WalRecord::Remove { partition } => (partition.0, Kind::Remove(())),
                WalRecord::Clear => (0, Kind::Clear(())),
            };
        let record = schema::Record { partition, kind: Some(kind), times: times.take() };
        record.encode_length_delimited(&mut out.buffer).expect("a vector grows as needed");
    }
    (out, chunks, chunks_bytes)
}

/// Decodes the two sections of a batch. The caller has verified the checksum of `records`.
pub fn decode(mut records: Bytes, mut chunks: &[u8]) -> Result<DecodedBatch, DecodeError> {
    let mut decoded = DecodedBatch::default();
    while !records.is_empty() {
        let record = schema::Record::decode_length_delimited(&mut records)?;
        let partition = PartitionId(record.partition);
        decoded.records.extend(record.times.map(decode_times));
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
                let snapshot = decode_snapshot(&checkpoint)?;
                let update = decode_update(checkpoint.update.unwrap_or_default())?;
                WalRecord::Checkpoint { partition, stream: checkpoint.stream, snapshot, update }
            }
            Kind::SharedCheckpoint(checkpoint) => {
                let row = |row: &schema::TableRow| {
                    (PartitionId(row.partition), TableRow { index: row.index, is_joined: row.is_joined })
                };
                let (snapshot, table) =
                    (decode_snapshot(&checkpoint)?, checkpoint.table.iter().map(row).collect());
                let update = decode_update(checkpoint.update.unwrap_or_default())?;
                WalRecord::SharedCheckpoint { log: partition, snapshot, table, update }
            }
            Kind::Remove(()) => WalRecord::Remove { partition },
            Kind::Clear(()) => WalRecord::Clear,
        });
    }
    Ok(decoded)
}

/// Like [`decode`], but skips log updates and chunks, which are the bulk of a WAL. It is for quick searches.
pub(crate) fn decode_outline(mut records: Bytes, _chunks: &[u8]) -> Result<DecodedBatch, DecodeError> {
    let (all, mut outline) = (records.clone(), Vec::new());
    while !records.is_empty() {
        let start = all.len() - records.len();
        let bulk = schema::BulkRecord::decode_length_delimited(&mut records)?;
        if bulk.log.is_none() && bulk.chunk.is_none() {
            outline.extend_from_slice(&all[start..all.len() - records.len()]);
        }
    }
    decode(outline.into(), &[])
}

/// No record of a chunk is longer than this.
pub(crate) const CHUNK_RECORD_BYTES_MAX: u64 = 64;

/// The size and the checksum of the chunk that a record describes, if it describes one.
pub(crate) fn described_chunk(record: &[u8]) -> Option<(u64, u32)> {
    let bulk = schema::BulkRecord::decode(&mut Bytes::copy_from_slice(record)).ok()?;
    schema::Chunk::decode(&mut bulk.chunk?).ok().map(|chunk| (chunk.bytes, chunk.checksum))
}

fn decode_payload<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, DecodeError> {
    // Only the nesting is limited: whatever the node has stored must be read again.
    let value = DecodeBudget::new(usize::MAX).decode(&mut bytes).map_err(DecodeError::Payload)?;
    if bytes.is_empty() { Ok(value) } else { Err(DecodeError::Field("payload size")) }
}

fn encode_snapshot(snapshot: &LogSnapshot) -> schema::Checkpoint {
    schema::Checkpoint {
        index: snapshot.index,
        membership_index: snapshot.members.index,
        members: snapshot.members.nodes.iter().map(node::encode_ref).collect(),
        led_by: encode_ballot(snapshot.led_by),
        ..schema::Checkpoint::default()
    }
}

fn decode_snapshot(checkpoint: &schema::Checkpoint) -> Result<LogSnapshot, DecodeError> {
    let nodes = checkpoint.members.iter().map(node::decode_ref).collect::<Result<_, _>>()?;
    let members = Membership { index: checkpoint.membership_index, nodes };
    Ok(LogSnapshot { index: checkpoint.index, members, led_by: decode_ballot(checkpoint.led_by) })
}

fn encode_ballot(ballot: Ballot) -> schema::Ballot {
    schema::Ballot { round: ballot.round, node: ballot.node.0 }
}

fn decode_ballot(ballot: schema::Ballot) -> Ballot {
    Ballot { round: ballot.round, node: NodeId(ballot.node) }
}

fn encode_times(RecordTimes { unix_ms, ages }: &RecordTimes) -> schema::Times {
    schema::Times {
        unix_ms: *unix_ms,
        versions: ages.versions.iter().map(|age| age.up_to).collect(),
        ages_ms: ages.versions.iter().map(|age| age.age_ms).collect(),
        keys_logged_ms: ages.keys_logged_ms,
        leases_logged_ms: ages.leases_logged_ms,
        renewed_ms: ages.renewed_ms,
    }
}

fn decode_times(times: schema::Times) -> WalRecord {
    let schema::Times { unix_ms, versions, ages_ms, keys_logged_ms, leases_logged_ms, renewed_ms } = times;
    let versions =
        versions.into_iter().zip(ages_ms).map(|(up_to, age_ms)| KeyAge { up_to, age_ms }).collect();
    let ages = TtlAges { versions, keys_logged_ms, leases_logged_ms, renewed_ms };
    WalRecord::Times(Box::new(RecordTimes { unix_ms, ages }))
}

/// The size of a length-delimited field whose tag is below 16.
fn field_bytes(content_bytes: usize) -> usize {
    1 + length_delimiter_len(content_bytes) + content_bytes
}

/// Appends the other fields of a message, and the start of its last one.
fn open_field(out: &mut Section<'_>, others: &impl Message, tag: u32, content_bytes: usize) {
    others.encode_raw(&mut out.buffer);
    encode_key(tag, WireType::LengthDelimited, &mut out.buffer);
    encode_varint(to_u64(content_bytes), &mut out.buffer);
}

/// Appends a record with an update. The nesting is written here, because `prost` would copy the entries'
/// payloads. A record holds the update, within a checkpoint if `checkpoint` gives one with its field's tag,
/// and the update holds the entries. Each message begins with its length, so all sizes are computed first.
fn encode_update<'a>(
    out: &mut Section<'a>,
    partition: PartitionId,
    times: Option<schema::Times>,
    checkpoint: Option<(u32, schema::Checkpoint)>,
    update: &'a LogUpdate<Command>,
) {
    let entries = Vec::from_iter(update.entries.iter().map(|(accepted_by, entry)| {
        let fields = schema::Entry {
            // Each ballot is left out if it equals the one before it, as it usually does.
            accepted_by: (*accepted_by != update.promised).then(|| encode_ballot(*accepted_by)),
            created_by: (entry.created_by != *accepted_by).then(|| encode_ballot(entry.created_by)),
            payload: Bytes::new(),
        };
        let mut payload_bytes = 0;
        stream_payload(&entry.command, |part| payload_bytes += part.len());
        (fields.encoded_len() + field_bytes(payload_bytes), fields, payload_bytes, &entry.command)
    }));
    let head = schema::LogUpdate {
        promised: encode_ballot(update.promised),
        chosen: update.chosen,
        chosen_by_all: update.chosen_by_all,
        accepted_up_to: update.accepted_up_to,
        after: update.after,
        entries: Vec::new(),
    };
    let update_bytes = head.encoded_len() + entries.iter().map(|entry| field_bytes(entry.0)).sum::<usize>();
    let (tag, kind_bytes) = match &checkpoint {
        Some((tag, checkpoint)) => (*tag, checkpoint.encoded_len() + field_bytes(update_bytes)),
        None => (schema::LOG_TAG, update_bytes),
    };
    let record = schema::Record { partition: partition.0, kind: None, times };
    encode_varint(to_u64(record.encoded_len() + field_bytes(kind_bytes)), &mut out.buffer);
    open_field(out, &record, tag, kind_bytes);
    checkpoint.inspect(|(_, checkpoint)| open_field(out, checkpoint, schema::UPDATE_TAG, update_bytes));
    head.encode_raw(&mut out.buffer);
    for (entry_bytes, fields, payload_bytes, payload) in entries {
        open_field(out, &(), schema::ENTRY_TAG, entry_bytes);
        open_field(out, &fields, schema::PAYLOAD_TAG, payload_bytes);
        out.put(payload, payload_bytes <= BUFFERED_ENTRY_BYTES_MAX);
    }
}

fn decode_update(update: schema::LogUpdate) -> Result<LogUpdate<Command>, DecodeError> {
    let promised = decode_ballot(update.promised);
    let entries = update.entries.into_iter().map(|entry| {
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
