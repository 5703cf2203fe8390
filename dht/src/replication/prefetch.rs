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
        let all: SmallVec<[(&Partition, &Message); PREFETCHED_MESSAGES_MAX]> =
            messages.iter().filter_map(|message| Some((self.get(message.partition()?)?, message))).collect();
        for (p, _) in &all {
            black_box((
                p.log.last(),
                p.log.is_serving(),
                p.waiting(),
                p.counted.bytes,
                p.is_stopped,
                p.records.len(),
            ));
        }
        for (p, message) in &all {
            if matches!(message, Message::Log { .. }) {
                p.records.prefetch_for_write();
            } else if matches!(
                message,
                Message::Attempt { op: PartitionOp::Read(_) | PartitionOp::TxReadUpTo(..), .. }
            ) {
                p.records.prefetch_for_read();
            }
            black_box(p.log.members().nodes.first().map(|member| member.id));
        }
        let logs = all.iter().filter_map(|(p, message)| {
            if let Message::Log { message, .. } = message { Some((p, &message.body)) } else { None }
        });
        for (p, _) in logs.clone() {
            // The oldest entry is about to be freed.
            if let Some((_, Action::Change { change: Change::Put { value, .. }, .. })) =
                execution(p.log.retained().next().map(|(_, entry)| entry))
            {
                black_box(value.as_bytes().first().copied());
            }
        }
        for (p, body) in logs {
            let arriving = if let PaxosBody::Accept { entries, .. } = body { entries.first() } else { None };
            let next = p.log.undecided().next().map(|(_, entry)| entry).or(arriving.map(|entry| &**entry));
            if let Some((seq, _)) = execution(next) {
                p.records.sessions().prefetch(seq.session);
            }
        }
    }
}
