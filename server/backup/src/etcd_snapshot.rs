//! What `etcdctl snapshot save` writes from kvnode: a line of JSON for each key, empty lines up to a multiple
//! of 512 bytes, and a SHA-256.

use crate::FileError;
use crate::block::{Block, BlockBuilder, ENTRIES};
use crate::input::Input;
use crate::schema::Entry;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use store::backup::BackupEntry;
use store::collection::CollectionItem;
use store::{Key, LeaseId, Value};

const PADDED_TO_BYTES: u64 = 512;
/// The largest key and value in base64.
const LINE_BYTES_MAX: usize = 42 << 20;

/// Whether a file with these first bytes is a snapshot, with keys or without.
pub(crate) fn is_start(start: &[u8]) -> bool {
    start.starts_with(br#"{"create_revision":""#) || start.iter().all(|byte| *byte == b'\n')
}

/// Bytes are in base64, and numbers are strings.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    key: &'a str,
    value: &'a str,
    create_revision: &'a str,
    mod_revision: &'a str,
    version: &'a str,
    lease: &'a str,
}

fn parse(line: &[u8]) -> Option<CollectionItem> {
    let line: Line<'_> = serde_json::from_slice(line).ok()?;
    let value = STANDARD.decode(line.value).ok()?;
    Some(CollectionItem {
        key: Key::new(&STANDARD.decode(line.key).ok()?),
        // The same types as a put through etcd's API gives.
        value: Some(core::str::from_utf8(&value).map_or_else(|_| Value::bytes(&value), Value::string)),
        create_revision: line.create_revision.parse().ok()?,
        mod_revision: line.mod_revision.parse().ok()?,
        version: line.version.parse().ok()?,
        lease: LeaseId(line.lease.parse().ok()?),
    })
}

/// Converts a snapshot's lines to blocks.
pub(crate) struct EtcdSnapshot {
    collection: Key,
    builder: BlockBuilder,
    is_read: bool,
}

impl EtcdSnapshot {
    pub(crate) fn new(collection: Key) -> EtcdSnapshot {
        EtcdSnapshot { collection, builder: BlockBuilder::new(ENTRIES), is_read: false }
    }

    /// The next block, or `None` if only the checksum is left.
    pub(crate) fn next_block(&mut self, input: &mut Input<'_>) -> Result<Option<Block>, FileError> {
        while !self.is_read {
            let offset = input.offset;
            let line = input.line(LINE_BYTES_MAX)?;
            // The first empty line begins the padding.
            if line == b"\n" {
                let padding = input.offset.next_multiple_of(PADDED_TO_BYTES) - input.offset;
                input.take(usize::try_from(padding).unwrap_or_default())?;
                self.is_read = true;
                break;
            }
            let item = parse(&line).ok_or(FileError::Damaged { offset, what: "a line is malformed" })?;
            let entry = BackupEntry::Item { collection: self.collection.clone(), item };
            if let Some(block) = self.builder.push(&Entry::new(&entry))? {
                return Ok(Some(block));
            }
        }
        Ok(self.builder.flush())
    }
}
