//! Answers the gateways' polls for changed plain keys, from the replicas' change logs.
//!
//! Invariants:
//! 1. A report has every key with one of the prefixes that changed in its part of the log.
//! 2. A parked poll follows the logs, so the changes of other keys do not leave it behind.
//! 3. A gateway has at most one parked poll, and the work and size of a reply are bounded.
//! 4. While a poll is parked, it looks only at the replicas that have had an input.

use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::Message;
use messages::key_watch::{CURSOR_NOW, ChangePoll, ChangePollReply, ChangeReport, has_prefix};
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;
use store::Key;

/// The least time between two looks at the logs of a busy node.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// A reply ends at about this size. A change counts as its key and `CHANGE_BYTES`.
const REPLY_BYTES_MAX: usize = 128 << 10;
const CHANGE_BYTES: usize = 32;
/// The changes of other keys that one look steps over, for each byte of a reply.
const SKIPPED_BYTES: usize = 4;

/// A poll's progress in one partition.
#[derive(Debug)]
struct Cursor {
    partition: PartitionId,
    /// Whether the gateway thinks that this node leads.
    is_led: bool,
    asked: Index,
    /// None of the poll's keys has changed after `asked` and up to this entry.
    reached: Index,
    has_news: bool,
}

#[derive(Debug)]
struct ParkedPoll {
    gateway: NodeRef,
    id: u64,
    prefixes: Vec<Key>,
    /// By partition.
    cursors: Vec<Cursor>,
    deadline: Time,
}

/// The polls that wait at one node.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    polls: BTreeMap<NodeId, ParkedPoll>,
    next_check: Time,
    /// How often a poll has looked at a replica.
    pub(crate) looks: u64,
}

impl Publisher {
    pub(crate) fn on_poll(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        gateway: NodeRef,
        poll: ChangePoll,
    ) {
        if self.polls.get(&gateway.id).is_some_and(|parked| parked.id >= poll.id) {
            return;
        }
        ctx.memory.is_watched = true;
        self.polls.remove(&gateway.id);
        let cursor = |is_led| {
            move |(partition, asked)| Cursor { partition, is_led, asked, reached: asked, has_news: false }
        };
        let all = poll.led.into_iter().map(cursor(true)).chain(poll.sought.into_iter().map(cursor(false)));
        let mut cursors: Vec<Cursor> = all.filter(|c| ctx.partitions.contains(c.partition)).collect();
        cursors.sort_by_key(|c| c.partition);
        let deadline = ctx.now + if poll.waits { ctx.config.watch_poll_timeout } else { Duration::ZERO };
        let mut parked = ParkedPoll { gateway, id: poll.id, prefixes: poll.prefixes, cursors, deadline };
        if !parked.try_reply(ctx, replicas, None, &mut self.looks) {
            self.polls.insert(gateway.id, parked);
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        let deadline = self.polls.values().map(|poll| poll.deadline).min()?;
        Some(if replicas.stepped.is_empty() { deadline } else { deadline.min(self.next_check.max(ctx.now)) })
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.next_timeout(ctx, replicas).is_some_and(|at| at <= ctx.now) {
            self.next_check = ctx.now + CHECK_INTERVAL;
            let stepped: Vec<PartitionId> = core::mem::take(&mut replicas.stepped).iter().collect();
            self.polls.retain(|_, poll| {
                let only = (ctx.now < poll.deadline).then_some(stepped.as_slice());
                !poll.try_reply(ctx, replicas, only, &mut self.looks)
            });
        }
    }
}

impl ParkedPoll {
    /// Where the cursors of some partitions are, or all of them.
    fn places(&self, only: Option<&[PartitionId]>) -> Vec<usize> {
        let place = |id| self.cursors.binary_search_by_key(id, |c| c.partition).ok();
        let mut places: Vec<usize> = only
            .map_or_else(|| (0..self.cursors.len()).collect(), |ids| ids.iter().filter_map(place).collect());
        // Otherwise the first partitions could fill every reply.
        let first = usize::try_from(self.id).unwrap_or(0).checked_rem(places.len()).unwrap_or(0);
        places.rotate_left(first);
        places
    }

    /// Follows the logs of all partitions or `only` some, and replies if there is news or the poll is due. Returns whether it has replied.
    fn try_reply(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        only: Option<&[PartitionId]>,
        looks: &mut u64,
    ) -> bool {
        let mut bytes_left = REPLY_BYTES_MAX.min(ctx.config.payload_bytes_max() / 4);
        let mut reports = Vec::new();
        for place in self.places(only) {
            *looks += 1;
            let cursor = &mut self.cursors[place];
            let replica =
                replicas.get(cursor.partition).filter(|p| !p.is_stopped && !p.records.is_restoring());
            let report = cursor.report(replica, &self.prefixes, &mut bytes_left);
            cursor.has_news = report.is_leader != cursor.is_led
                || !report.changes.is_empty()
                || report.after != cursor.asked
                || !cursor.is_led && report.up_to > cursor.asked;
            if cursor.has_news {
                reports.push(report);
            }
        }
        let is_due = !reports.is_empty() || bytes_left == 0 || self.deadline <= ctx.now;
        if is_due {
            reports.extend(self.cursors.iter().filter_map(Cursor::progress));
            let reply = ChangePollReply { id: self.id, reports, is_complete: bytes_left > 0 };
            ctx.send(self.gateway, Message::ChangePollReply(Box::new(reply)));
        }
        is_due
    }
}

impl Cursor {
    /// The report of a cursor that has only passed the changes of other keys.
    fn progress(&self) -> Option<ChangeReport> {
        (!self.has_news && self.reached > self.asked).then(|| ChangeReport {
            partition: self.partition,
            is_leader: self.is_led,
            after: self.asked,
            up_to: self.reached,
            changes: Vec::new(),
        })
    }

    fn report(
        &mut self,
        replica: Option<&Partition>,
        prefixes: &[Key],
        bytes_left: &mut usize,
    ) -> ChangeReport {
        let (partition, mut after, mut changes) = (self.partition, self.asked, BTreeMap::new());
        // A leader that is behind the watchers was deposed, or has yet to learn what a follower knows.
        let is_leader = replica.is_some_and(|p| {
            p.log.is_serving() && (self.asked == CURSOR_NOW || self.reached <= p.log.chosen())
        });
        if let Some((log, chosen)) = replica.map(|p| (&p.records.change_log, p.log.chosen())) {
            if is_leader && self.asked == CURSOR_NOW {
                (after, self.reached) = (chosen, chosen);
            } else if is_leader && self.reached < log.floor() {
                (after, self.reached) = (log.floor(), log.floor());
            }
            if (log.floor()..chosen).contains(&self.reached) {
                let mut end = chosen;
                for (index, key) in log.after(self.reached) {
                    // The changes of one entry stay together.
                    if *bytes_left == 0 && *index > self.reached {
                        end = self.reached;
                        break;
                    }
                    let is_added = has_prefix(key, prefixes) && changes.insert(key, *index).is_none();
                    let bytes = if is_added { CHANGE_BYTES + key.as_bytes().len() } else { SKIPPED_BYTES };
                    (*bytes_left, self.reached) = (bytes_left.saturating_sub(bytes), *index);
                }
                self.reached = end;
            }
        }
        let changes = changes.into_iter().map(|(key, index)| (index, key.clone())).collect();
        ChangeReport { partition, is_leader, after, up_to: self.reached, changes }
    }
}
