//! The tables of everything that a node's budget bounds: memory by its `Class`, and concurrent `Work` by its
//! number of *slots*, each of which lets one piece of that work run. A test generates its part of
//! `docs/reference/limits.md` from them.

use errors::{Code, Diagnostic, REQUEST_MEMORY_EXHAUSTED, RESPONSE_MEMORY_EXHAUSTED};
use std::sync::LazyLock;
use std::thread::available_parallelism;

static CORES: LazyLock<usize> = LazyLock::new(|| available_parallelism().map_or(1, usize::from));

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// Requests, from their first byte until they are answered.
    Requests,
    /// Responses, from before they are built until they are sent.
    Responses,
    /// Streams, watchers and calls that wait.
    Waiters,
    /// Events that are queued for watchers.
    Events,
    /// Large frames to and from other nodes.
    Peers,
    /// The batch that is being written to disk, and the audit log's unwritten lines.
    Wal,
    /// The buffers of the backups that the node writes to its destination.
    Backups,
}

pub(super) struct ClassRow {
    pub(super) name: &'static str,
    /// A grant of up to this size is not counted, because the number of calls is bounded.
    pub(super) free_bytes: usize,
    /// The code of a refusal, and the words that follow "not enough memory". The classes that only the node
    /// itself uses have none, because its account is never refused.
    pub(super) refusal: Option<(&'static Code, &'static str)>,
}

impl Class {
    pub(super) const ALL: [Class; 7] = [
        Class::Requests,
        Class::Responses,
        Class::Waiters,
        Class::Events,
        Class::Peers,
        Class::Wal,
        Class::Backups,
    ];

    #[inline]
    pub(super) fn row(self) -> ClassRow {
        let (name, free_bytes, refusal) = match self {
            Class::Requests => ("requests", 1 << 10, Some((REQUEST_MEMORY_EXHAUSTED, "to read the request"))),
            Class::Responses => ("responses", 1 << 10, Some((REQUEST_MEMORY_EXHAUSTED, "for the response"))),
            Class::Waiters => ("waiters", 0, Some((REQUEST_MEMORY_EXHAUSTED, "for another open call"))),
            Class::Events => ("events", 0, Some((REQUEST_MEMORY_EXHAUSTED, "for the watch's events"))),
            Class::Peers => ("peers", 0, None),
            Class::Wal => ("wal", 0, None),
            Class::Backups => ("backups", 0, None),
        };
        ClassRow { name, free_bytes, refusal }
    }

    #[inline]
    #[expect(clippy::as_conversions, reason = "it is the discriminant")]
    pub(super) fn index(self) -> usize {
        self as usize
    }

    /// A grant of up to this size is not counted.
    #[inline]
    pub fn free_bytes(self) -> usize {
        self.row().free_bytes
    }

    pub(super) fn refusal(self, cause: String) -> Diagnostic {
        let (code, purpose) = self.row().refusal.expect("only the node's own account has the other classes");
        let fix = "read the pending responses, send or request less at once, or raise --max-memory (KVNODE_MAX_MEMORY)";
        Diagnostic::new(code, format!("not enough memory {purpose}; nothing was applied"), cause, fix)
    }

    /// What a refusal becomes for a call that has submitted a write.
    pub(super) fn refusal_after_write(self, refusal: Diagnostic) -> Diagnostic {
        if self != Class::Responses {
            return refusal;
        }
        Diagnostic::new(
            RESPONSE_MEMORY_EXHAUSTED,
            "not enough memory for the response; the write may have been applied",
            refusal.cause,
            "check whether it was before you repeat it; read large values in a call of their own, or raise --max-memory (KVNODE_MAX_MEMORY)",
        )
    }
}

/// A kind of work of which only so much runs at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    /// Reading or rendering a page. The core builds all the pages that one leadership check confirms in one
    /// step.
    Page,
    /// A read of several pages: a range, a hash or a snapshot.
    Scan,
    /// Assembling a range of several megabytes. Many at once would take each other's memory, and all fail
    /// halfway.
    LargeRange,
    /// Reading a batch of history. It does not wait behind scans, or its watcher would fall further behind.
    History,
    /// Merging a page of plain keys from all partitions.
    Listing,
    /// A DNS query that waits for a quorum.
    Lookup,
    /// The event stream of a dashboard.
    Viewer,
    /// Encoding or decoding a large value, on a thread of its own.
    Conversion,
}

pub(super) struct WorkRow {
    pub(super) name: &'static str,
    /// The most slots that one tenant has at once.
    pub(super) tenant_slots: usize,
    /// The slots of all tenants together. Half of them are reserved, and a tenant gets at most one of those.
    pub(super) node_slots: usize,
}

impl Work {
    pub(crate) fn slots_max(self) -> usize {
        self.row(usize::MAX).node_slots
    }

    pub(super) fn row(self, memory_bytes: usize) -> WorkRow {
        // One slot for each `mib_each` MiB of the node's memory, within the bounds.
        let scaled = |mib_each: usize, min, max| (memory_bytes / (mib_each << 20)).clamp(min, max);

        let (name, tenant_slots, node_slots) = match self {
            Work::Page => ("pages of ranges and lists", 32, scaled(8, 16, 1024)),
            Work::Scan => ("ranges of several pages", 8, scaled(16, 8, 512)),
            Work::LargeRange => ("ranges over 2 MiB", 2, scaled(256, 4, 32)),
            Work::History => ("reads of history for watchers", 16, scaled(16, 8, 512)),
            Work::Listing => ("listings of plain keys", 4, scaled(32, 4, 8)),
            Work::Lookup => ("DNS queries that wait for a quorum", 512, 1024),
            Work::Viewer => ("open dashboards", 64, 128),
            Work::Conversion => ("conversions of large values", 8, scaled(128, 2, CORES.clamp(2, 16))),
        };
        WorkRow { name, tenant_slots, node_slots }
    }
}
