//! The header that makes up the identity file and starts every segment.
//!
//! Every future format keeps this layout, so that an older release can tell a newer directory from a damaged
//! one.

use crate::error::{Damage, DamageKind, Error};
use crate::file::OpenFile;
use bytes::{Buf, BufMut};
use ring::NodeId;
use ring::to_u64;

/// The version of the storage format that this release reads and writes.
pub const FORMAT_VERSION: u32 = 1;

pub(crate) const HEADER_BYTES: usize = 40;
const MAGIC: &[u8; 8] = b"kvnode\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) node: NodeId,
    /// The number of the segment, or 0 in the identity file.
    pub(crate) segment: u64,
    pub(crate) file_bytes: u64,
}

/// Appends the CRC-32 of `bytes` to them.
pub(crate) fn append_checksum(bytes: &mut Vec<u8>) {
    bytes.put_u32_le(crc32fast::hash(bytes));
}

/// The bytes before a trailing CRC-32, if it matches.
pub(crate) fn strip_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (body, checksum) = bytes.split_last_chunk()?;
    (crc32fast::hash(body) == u32::from_le_bytes(*checksum)).then_some(body)
}

impl FileHeader {
    pub(crate) fn identity(node: NodeId) -> FileHeader {
        FileHeader { node, segment: 0, file_bytes: to_u64(HEADER_BYTES) }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32_le(FORMAT_VERSION);
        bytes.put_u64_le(self.node.0);
        bytes.put_u64_le(self.segment);
        bytes.put_u64_le(self.file_bytes);
        append_checksum(&mut bytes);
        bytes
    }

    pub(crate) fn read(file: &OpenFile) -> Result<FileHeader, Error> {
        let size = file.size()?;
        if size < to_u64(HEADER_BYTES) {
            return Err(Damage::new(&file.path, size, DamageKind::WrongSize).into());
        }
        let mut bytes = [0; HEADER_BYTES];
        file.read_at(0, &mut bytes)?;
        let Some(mut fields) = strip_checksum(&bytes).and_then(|body| body.strip_prefix(MAGIC)) else {
            return Err(Damage::new(&file.path, 0, DamageKind::CorruptHeader).into());
        };
        let version = fields.get_u32_le();
        if version != FORMAT_VERSION {
            return Err(Error::Newer { path: file.path.clone(), version });
        }
        Ok(FileHeader {
            node: NodeId(fields.get_u64_le()),
            segment: fields.get_u64_le(),
            file_bytes: fields.get_u64_le(),
        })
    }
}
