//! How a chain begins, and how each delta is tied to the link before it.
//!
//! The base has the number 0. The *ring's records* are its users, roles and index definitions. A delta's
//! header holds them only if they have changed, and `ring_records_number` names the link that has them.
//!
//! Invariant: the header and the SHA-256 of a chain's last link are enough to continue the chain.

use crate::{ChainLink, DELTAS_MAX, Header, Summary};
use bytes::Bytes;
use sha2::{Digest, Sha256};

/// What a ring says about the cut of a base or a delta.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainLinkCut {
    /// What the next delta starts from.
    pub position: Bytes,
    /// The ring's number of partitions.
    pub partitions: u32,
    /// The number of copies with which the ring was founded.
    pub founding_replicas: u8,
}

fn digest(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&Sha256::digest(bytes))
}

impl Header {
    /// Makes the header of a full backup that of a chain's base.
    pub fn into_base(self, cut: ChainLinkCut) -> Header {
        Header { link: Some(self.base_link(cut)), ..self }
    }

    fn base_link(&self, cut: ChainLinkCut) -> ChainLink {
        ChainLink {
            position: cut.position,
            partitions: cut.partitions,
            founding_replicas: cut.founding_replicas.into(),
            ring_records_sha256: digest(&self.ring_records),
            ..ChainLink::default()
        }
    }
}

/// The last link of a chain, as far as the next one depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainEnd {
    link: ChainLink,
    ring: u64,
    time_ms: u64,
    sha256: [u8; 32],
    base_sha256: [u8; 32],
}

impl ChainEnd {
    /// `sha256` is that of the whole file, before any encryption. Returns `None` for a backup that is in no
    /// chain.
    pub fn new(header: &Header, sha256: [u8; 32]) -> Option<ChainEnd> {
        let link = header.link.as_ref().filter(|_| header.has_valid_link())?;
        let base_sha256 = if link.number == 0 { sha256 } else { link.base_sha256[..].try_into().ok()? };
        // The fields are copied, because they share one buffer with the ring's records, which can have
        // megabytes. The two that stay empty are not needed.
        let link = ChainLink {
            position: Bytes::copy_from_slice(&link.position),
            base_sha256: Bytes::new(),
            previous_sha256: Bytes::new(),
            ring_records_sha256: Bytes::copy_from_slice(&link.ring_records_sha256),
            ..link.clone()
        };
        Some(ChainEnd { link, ring: header.ring, time_ms: header.time_ms, sha256, base_sha256 })
    }

    /// Like [`ChainEnd::new`], for a file that was verified.
    pub fn of(summary: &Summary) -> Option<ChainEnd> {
        ChainEnd::new(summary.header.as_ref()?, summary.sha256)
    }

    /// What the next delta starts from.
    pub fn position(&self) -> &Bytes {
        &self.link.position
    }

    /// The number of deltas in the chain.
    pub fn number(&self) -> u32 {
        self.link.number
    }

    /// The id of the ring.
    pub fn ring(&self) -> u64 {
        self.ring
    }

    /// The Unix time of the last link's instant.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The SHA-256 of the last link.
    pub fn sha256(&self) -> [u8; 32] {
        self.sha256
    }

    /// The SHA-256 of the base.
    pub fn base_sha256(&self) -> [u8; 32] {
        self.base_sha256
    }

    /// Whether no delta can follow.
    pub fn is_full(&self) -> bool {
        self.link.number >= DELTAS_MAX
    }

    /// Whether the chain ends with these records of the ring, encoded as for [`Header::ring_records`].
    pub fn has_ring_records(&self, ring_records: &[u8]) -> bool {
        self.link.ring_records_sha256 == digest(ring_records)
    }

    /// Makes the header of a full backup that of the next delta. It keeps the ring's records only if they
    /// have changed.
    pub fn next_header(&self, mut header: Header, cut: ChainLinkCut) -> Header {
        assert!(!self.is_full(), "a chain has at most {DELTAS_MAX} deltas");
        let mut link = ChainLink {
            number: self.link.number + 1,
            base_sha256: Bytes::copy_from_slice(&self.base_sha256),
            previous_sha256: Bytes::copy_from_slice(&self.sha256),
            previous_time_ms: self.time_ms,
            ring_records_number: self.link.number + 1,
            ..header.base_link(cut)
        };
        if link.ring_records_sha256 == self.link.ring_records_sha256 {
            link.ring_records_number = self.link.ring_records_number;
            header.ring_records = Bytes::new();
        }
        Header { link: Some(link), ..header }
    }

    /// Whether a file with this header is the next delta.
    pub fn is_followed_by(&self, header: &Header) -> bool {
        let (own, Some(next)) = (&self.link, &header.link) else { return false };
        let has_same_records = next.ring_records_number == own.ring_records_number
            && next.ring_records_sha256 == own.ring_records_sha256;
        (header.ring, next.partitions, next.founding_replicas)
            == (self.ring, own.partitions, own.founding_replicas)
            && (next.number, next.previous_time_ms) == (own.number + 1, self.time_ms)
            && next.base_sha256 == self.base_sha256[..]
            && next.previous_sha256 == self.sha256[..]
            && (has_same_records || next.ring_records_number == next.number)
    }
}
