//! Schedules a node's long-running read work, so that it does not block the event loop, and manages its
//! secondary indexes.
//!
//! There are three kinds of such work:
//!
//! - A scan of one partition or collection, which waits in `ctx.find_turns`. This file calls it a *find*,
//!   even without a filter.
//! - This node's part of a sweep.
//! - An index, which has to be built at each replica.
//!
//! Each call of `handle_timeout` runs at most one slice, in which the three kinds take turns. While the node
//! also serves other operations, slices are short and have pauses between them, because each message of such
//! an operation may have to wait for a slice to end.
//!
//! Invariants:
//! 1. Data has priority over indexes: an index is dropped before a write is refused, and built again when
//!    there is room.
//!
//! Source: `docs/design/documents.md`.

use crate::context::Context;
use crate::replication::Replicas;
use crate::sweep::scan::SweepParts;
use core::time::Duration;
use messages::find::IndexDefinition;
use ring::{PartitionId, Time};
use std::sync::Arc;

/// An index that was dropped stays so for this long, at least.
const DROPPED_FOR: Duration = Duration::from_secs(10);

/// Slices stay short for this long after another operation.
const SHORT_SLICES_FOR: Duration = Duration::from_millis(10);
/// The time from one short slice to the next.
const SHORT_SLICE_INTERVAL: Duration = Duration::from_micros(250);
/// How many short slices do the work of a full one.
const SHORT_SLICES: usize = 8;

/// An index that did not fit.
#[derive(Debug)]
struct DroppedIndex {
    definition: Arc<IndexDefinition>,
    bytes: usize,
    at: Time,
}

/// The finds and indexes of one node.
#[derive(Debug, Default)]
pub(crate) struct Finds {
    /// This node's parts of the sweeps that are running.
    pub(crate) sweep_parts: SweepParts,
    /// The indexes that the replicas should have.
    definitions: Vec<Arc<IndexDefinition>>,
    /// The indexes that were taken out of `definitions` for lack of memory.
    dropped: Vec<DroppedIndex>,
    /// The replicas with an incomplete index.
    building: Vec<PartitionId>,
    /// Which of the indexes, the finds and the sweeps had the first turn in the last slice.
    first_turn: usize,
    last_slice_at: Time,
    last_operation_at: Time,
}

impl Finds {
    /// Notes that this node takes part in an operation that is no find.
    #[inline]
    pub(crate) fn on_other_operation(&mut self, now: Time) {
        self.last_operation_at = now;
    }

    /// Whether the node has had another operation lately, so that slices have to be short.
    fn has_other_operations(&self, now: Time) -> bool {
        now < self.last_operation_at + SHORT_SLICES_FOR
    }

    /// When there is work for a slice.
    pub(crate) fn ready_at(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        let has_work = !ctx.find_turns.is_empty() || !self.building.is_empty();
        if has_work {
            return Some(ctx.now);
        }
        // A sweep may have to wait until a quorum has confirmed that this node still leads.
        self.sweep_parts.ready_at(ctx, replicas).map(|at| at.max(ctx.now))
    }

    fn next_slice_at(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        let ready_at = self.ready_at(ctx, replicas)?;
        if self.has_other_operations(ctx.now) {
            // The pause between two slices belongs to the other operations.
            return Some(ready_at.max(self.last_slice_at + SHORT_SLICE_INTERVAL));
        }
        Some(ready_at)
    }

    /// The work that the next slice may do. A short slice that is late makes up for those that were missed,
    /// so that finds keep a share of a busy node.
    fn slice_bytes(&self, ctx: &Context) -> usize {
        let parts = if self.has_other_operations(ctx.now) {
            let intervals = ctx.now.since(self.last_slice_at).as_micros() / SHORT_SLICE_INTERVAL.as_micros();
            usize::try_from(intervals).unwrap_or(SHORT_SLICES)
        } else {
            // No other operation waits for the event loop, so the slice has its full size.
            SHORT_SLICES
        };
        ctx.config.find_slice_bytes().div_ceil(SHORT_SLICES) * parts.clamp(1, SHORT_SLICES)
    }

    /// Whether there is an index that this node has no room for.
    pub(crate) fn has_dropped_index(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Replaces the list of indexes that the cluster defines. One that was dropped for lack of memory stays
    /// dropped.
    pub(crate) fn set_definitions(
        &mut self,
        ctx: &Context,
        replicas: &mut Replicas,
        definitions: Vec<IndexDefinition>,
    ) {
        self.dropped.retain(|dropped| definitions.contains(&dropped.definition));
        let fitting =
            definitions.into_iter().filter(|new| self.dropped.iter().all(|d| *d.definition != *new));
        self.definitions = fitting.map(Arc::new).collect();
        self.update_replicas(ctx, replicas);
    }

    /// Gives indexes to the replicas that have come from a snapshot or a restore, and tries a dropped index
    /// again.
    pub(crate) fn maintain(&mut self, ctx: &Context, replicas: &mut Replicas) {
        let room = || replicas.index_bytes_max(ctx).saturating_sub(replicas.index_bytes());
        // Half as much again must fit, so that an index that grows is not dropped again at once.
        let fits =
            |d: &DroppedIndex| ctx.now.since(d.at) >= DROPPED_FOR && d.bytes.saturating_mul(3) / 2 < room();
        // The room is known only once the other indexes are complete.
        if self.building.is_empty()
            && let Some(position) = self.dropped.iter().position(fits)
        {
            self.definitions.push(self.dropped.swap_remove(position).definition);
        }
        if !self.definitions.is_empty() {
            self.update_replicas(ctx, replicas);
        }
    }

    /// Gives each replica the definitions of its indexes, and notes in `building` which replicas have some to
    /// build.
    fn update_replicas(&mut self, ctx: &Context, replicas: &mut Replicas) {
        // A collection's index exists only in that collection's partition, its *home*. An index of plain keys
        // has no home, and exists in all partitions.
        let homes: Vec<_> =
            self.definitions.iter().map(|d| d.collection.as_ref().map(|name| ctx.partition(name))).collect();
        self.building.clear();
        for id in ctx.partitions.all() {
            let wanted =
                self.definitions.iter().zip(&homes).filter(|(_, home)| home.is_none_or(|home| home == id));
            if replicas
                .change_indexes(id, |indexes, _| indexes.define(wanted.map(|(definition, _)| definition)))
            {
                self.building.push(id);
            }
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        if is_short_of_memory(ctx, replicas) { Some(ctx.now) } else { self.next_slice_at(ctx, replicas) }
    }

    /// Drops an index if memory is short, and runs one slice if that is due.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if is_short_of_memory(ctx, replicas) {
            self.drop_largest_index(ctx, replicas);
        }
        if self.next_slice_at(ctx, replicas) != Some(ctx.now) {
            return;
        }
        let mut work_left = self.slice_bytes(ctx);
        self.last_slice_at = ctx.now;
        // The first turn can use up the slice, so it rotates.
        let turns = [Finds::build_indexes, Finds::run_finds, Finds::run_sweeps];
        self.first_turn = (self.first_turn + 1) % turns.len();
        for turn in turns.iter().cycle().skip(self.first_turn).take(turns.len()) {
            turn(self, ctx, replicas, &mut work_left);
        }
    }

    fn run_sweeps(&mut self, ctx: &mut Context, replicas: &mut Replicas, work_left: &mut usize) {
        self.sweep_parts.run(ctx, replicas, work_left);
    }

    fn build_indexes(&mut self, _: &mut Context, replicas: &mut Replicas, work_left: &mut usize) {
        while *work_left > 0
            && let Some(&id) = self.building.last()
        {
            // `change_indexes` returns whether the replica still has an index to build.
            if !replicas.change_indexes(id, |indexes, records| indexes.build(records, work_left)) {
                self.building.pop();
            }
        }
    }

    fn run_finds(&mut self, ctx: &mut Context, replicas: &mut Replicas, work_left: &mut usize) {
        while *work_left > 0
            && let Some(id) = ctx.find_turns.pop_front()
        {
            if let Some(p) = replicas.get_mut(id) {
                p.continue_find(ctx, work_left);
            }
        }
    }

    fn drop_largest_index(&mut self, ctx: &Context, replicas: &mut Replicas) {
        let bytes_of = |definition: &IndexDefinition| {
            replicas.iter().map(|p| p.indexes.bytes_of(definition)).sum::<usize>()
        };
        let sizes = self.definitions.iter().map(|definition| bytes_of(definition)).enumerate();
        if let Some((position, bytes)) = sizes.max_by_key(|(_, bytes)| *bytes) {
            self.dropped.push(DroppedIndex {
                definition: self.definitions.remove(position),
                bytes,
                at: ctx.now,
            });
        }
        self.update_replicas(ctx, replicas);
    }
}

/// Whether the indexes take more than their part of the memory that the data leaves free.
fn is_short_of_memory(ctx: &Context, replicas: &Replicas) -> bool {
    replicas.index_bytes() > 0 && replicas.index_bytes() > replicas.index_bytes_max(ctx)
}
