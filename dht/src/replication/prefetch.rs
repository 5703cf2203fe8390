//! Loads what several messages will need into the CPU's cache, before the first of them is handled.
//!
//! A batch spreads over a hundred replicas, and most of its time goes into cache misses that wait for each other. Each pass here
//! follows one more pointer in all those replicas, so that their misses overlap. It only reads.
//!
//! Source: Chen et al. 2004, Improving hash join performance through prefetching (group prefetching).

use super::Replicas;
use crate::config::PREFETCHED_MESSAGES_MAX;
use crate::partition::Partition;
use core::hint::black_box;
use messages::message::{Message, PartitionOp};
use paxos::{Entry, EntryPayload, PaxosBody};
use smallvec::SmallVec;
use store::{Action, Change, Command, SessionSeq};

/// For fewer messages, the passes cost more than they save.
const MESSAGES_MIN: usize = 24;

fn execution(entry: Option<&Entry<Command>>) -> Option<(&SessionSeq, &Action)> {
    if let EntryPayload::Apply(Command::Execute { seq, action }) = &entry?.command {
        Some((seq, action))
    } else {
        None
    }
}

impl Replicas {
    pub(crate) fn prefetch(&self, messages: &[Message]) {
        if messages.len() < MESSAGES_MIN {
            return;
        }
        let targets: SmallVec<[(&Partition, &Message); PREFETCHED_MESSAGES_MAX]> =
            messages.iter().filter_map(|message| Some((self.get(message.partition()?)?, message))).collect();
        // The passes: each replica's own fields, its tables and members, its oldest entry, and the session of its next entry.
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
        for (replica, _) in logs.clone() {
            // The oldest entry is about to be freed.
            if let Some((_, Action::Change { change: Change::Put { value, .. }, .. })) =
                execution(replica.log.retained().next().map(|(_, entry)| entry))
            {
                black_box(value.as_bytes().first().copied());
            }
        }
        for (replica, body) in logs {
            let arriving = if let PaxosBody::Accept { entries, .. } = body { entries.first() } else { None };
            let next =
                replica.log.undecided().next().map(|(_, entry)| entry).or(arriving.map(|entry| &**entry));
            if let Some((seq, _)) = execution(next) {
                replica.records.sessions().prefetch(seq.session);
            }
        }
    }
}
