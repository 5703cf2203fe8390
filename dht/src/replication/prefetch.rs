//! Loads what several messages will need into the CPU's cache, before the first of them is handled.
//!
//! The messages that arrive together may be for a hundred different replicas, and handling them one by one
//! spends most of the time in cache misses that wait for each other. Each pass here follows one more pointer
//! in all those replicas, so that their misses overlap. It only reads, and `black_box` keeps the compiler
//! from removing the reads, whose values are not used.
//!
//! Source: Chen et al. 2004, Improving hash join performance through prefetching (group prefetching).

use super::Replicas;
use crate::config::PREFETCHED_MESSAGES_MAX;
use crate::partition::Partition;
use core::hint::black_box;
use messages::message::{Message, PartitionOp};
use paxos::{Entry, EntryPayload, Part, PaxosBody};
use smallvec::SmallVec;
use store::{Action, Change, Command, SessionSeq};

/// For fewer messages, the passes cost more than they save.
const MESSAGES_MIN: usize = 24;
/// The same for the parts of a shared log's entry.
const PARTS_MIN: usize = 8;

/// The client's write in a log entry, if it has one, with its number in the client's session.
fn client_write(entry: Option<&Entry<Command>>) -> Option<(&SessionSeq, &Action)> {
    if let EntryPayload::Apply(Command::Execute { seq, action }) = &entry?.command {
        Some((seq, action))
    } else {
        None
    }
}

impl Replicas {
    /// Reads the memory that applying these parts of a shared log's entry is likely to touch.
    pub(super) fn prefetch_parts(&self, parts: &[Part<Command>]) {
        if parts.len() < PARTS_MIN {
            return;
        }
        let targets = parts.iter().filter_map(|part| Some((self.get(part.partition)?, part)));
        for (replica, _) in targets.clone() {
            black_box((replica.log.last(), replica.waiting(), replica.counted.bytes, replica.records.len()));
        }
        for (replica, part) in targets {
            replica.records.prefetch_for_write();
            if let Some((seq, _)) = client_write(Some(&part.entry)) {
                replica.records.sessions().prefetch(seq.session);
            }
        }
    }

    /// Reads the memory that handling `messages` is likely to touch. A wrong guess only costs time.
    pub(crate) fn prefetch(&self, messages: &[Message]) {
        if messages.len() < MESSAGES_MIN {
            return;
        }
        let targets: SmallVec<(&Partition, &Message), PREFETCHED_MESSAGES_MAX> =
            messages.iter().filter_map(|message| Some((self.get(message.partition()?)?, message))).collect();
        // Pass 1: fields from different parts of each replica's struct.
        for (replica, _) in &targets {
            black_box((
                replica.log.last(),
                replica.log.is_serving(),
                replica.waiting(),
                replica.counted.bytes,
                replica.is_stopped,
                replica.records.len(),
            ));
        }
        // Pass 2: its key tables and its list of members. A Paxos message (`Log`) leads to a write, and an
        // `Attempt` is a client's operation.
        for (replica, message) in &targets {
            if matches!(message, Message::Log { .. }) {
                replica.records.prefetch_for_write();
            } else if matches!(
                message,
                Message::Attempt { op: PartitionOp::Read(_) | PartitionOp::TxReadUpTo(..), .. }
            ) {
                replica.records.prefetch_for_read();
            }
            black_box(replica.log.members().nodes.first().map(|member| member.id));
        }
        let logs = targets.iter().filter_map(|(replica, message)| {
            if let Message::Log { message, .. } = message { Some((replica, &message.body)) } else { None }
        });
        // Pass 3: the value in the oldest log entry. As the log advances, it drops that entry, and freeing
        // the value touches it.
        for (replica, _) in logs.clone() {
            if let Some((_, Action::Change { change: Change::Put { value, .. }, .. })) =
                client_write(replica.log.retained().next().map(|(_, entry)| entry))
            {
                black_box(value.as_bytes().first().copied());
            }
        }
        // Pass 4: the session of the entry that is applied next, in which the replica checks whether the
        // write is a retry. That entry is the oldest undecided one, or else the first in the message.
        for (replica, body) in logs {
            let arriving = if let PaxosBody::Accept { entries, .. } = body { entries.first() } else { None };
            let next =
                replica.log.undecided().next().map(|(_, entry)| entry).or(arriving.map(|entry| &**entry));
            if let Some((seq, _)) = client_write(next) {
                replica.records.sessions().prefetch(seq.session);
            }
        }
    }
}
