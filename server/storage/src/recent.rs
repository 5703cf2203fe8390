//! Finds the latest node record near the end of the WAL, for callers that cannot wait for a whole replay. The
//! result is only a hint, so errors and damage just end the search in a segment.

use crate::codec::decode_outline;
use crate::disk::Access;
use crate::file::SECTOR;
use crate::frame::{FrameReader, Sector};
use crate::layout::Folder;
use crate::names::segment_name;
use crate::to_usize;
use messages::storage::{NodeRecord, WalRecord};

/// How many of the newest segments are searched. A few suffice, because a node with durable peers stores its
/// record about once a second while the ring takes writes.
const SEGMENTS_MAX: usize = 32;

pub(crate) fn node_record(folder: &Folder) -> Option<NodeRecord> {
    let segments = folder.list().ok()?.segments();
    segments.into_iter().rev().take(SEGMENTS_MAX).find_map(|number| last_in_segment(folder, number))
}

fn last_in_segment(folder: &Folder, number: u64) -> Option<NodeRecord> {
    let file = folder.open(&segment_name(number), Access::Read).ok()?;
    // The first sector of a segment is its file header.
    let (mut reader, mut offset, mut last) = (FrameReader::new(&file, file.size().ok()?), SECTOR, None);
    while offset < reader.end
        && let Ok(Sector::Batch(header)) = reader.sector(offset)
        && header.frame_bytes() <= reader.end - offset
    {
        let (mut records, _) = reader.body(offset, &header).ok()?;
        records.truncate(to_usize(header.records_bytes));
        if crc32fast::hash(&records) != header.records_checksum {
            break;
        }
        // An outline skips the bulky records, so it needs none of the batch's chunks.
        for record in decode_outline(records.into(), &[]).ok()?.records {
            if let WalRecord::Node(node) = record {
                last = Some(*node);
            }
        }
        offset += header.frame_bytes();
    }
    last
}
