//! The ring's layout, as this node knows it.
//!
//! The layout has a version that rises at each change. The *founding* layout is the one with which the ring
//! was created.
//!
//! A change is decided by a write to the ring's replicated settings (`admin::layout_record`), and spreads by
//! gossip: each member publishes the layout that it follows, and adopts any higher one in the member table.
//! For example, an operator goes from 3 to 5 replicas at node A. A follows the new version once that write is
//! decided, and B does when gossip brings it A's entry.
//!
//! Invariants:
//! 1. Within one ring, a node's layout only rises, and a durable node (one with a data directory) syncs it to
//!    disk before it has any effect.
//! 2. A partition's first members follow the founding layout. That never changes, so all nodes that create
//!    the partition agree on them.

use super::Context;
use core::ops::RangeInclusive;
use messages::api::Event;
use ring::layout::{Layout, PlacementRule};
use ring::members::MemberInfo;

impl Context {
    /// The layout that this node follows.
    pub(crate) fn layout(&self) -> Layout {
        self.layout_of(self.members.me())
    }

    /// The number of replicas that each partition should have.
    pub(crate) fn copies(&self) -> usize {
        self.layout().copies.count()
    }

    /// The layout that a member has said that it follows.
    pub(crate) fn layout_of(&self, member: &MemberInfo) -> Layout {
        member.layout.unwrap_or(self.founding_layout)
    }

    /// The layout of a ring that this node creates.
    pub(crate) fn default_layout(&self) -> Layout {
        Layout::founding(self.partitions.space(), PlacementRule::Successors)
    }

    /// Sets the founding and the current layout, as when this node enters a ring, and publishes the current
    /// one.
    pub(crate) fn enter_layout(&mut self, founding: Layout, current: Layout) {
        self.founding_layout = founding;
        // Every member knows the founding layout, so gossip carries only a later one.
        let gossiped = if current == founding { None } else { Some(current) };
        self.members.update_me(self.now, |m| m.layout = gossiped);
    }

    /// Follows a layout from now on, if it is higher than the present one.
    fn raise_layout(&mut self, layout: Layout) {
        let before = self.layout();
        if layout > before {
            self.enter_layout(self.founding_layout, layout);
            // Holds back all output until the new layout is on disk (invariant 1).
            self.barrier();
            // A layout that differs only in its version is no news for the operator.
            if !layout.has_settings_of(before) {
                self.emit(Event::LayoutChanged(layout));
            }
        }
    }

    /// Like [`Context::raise_layout`], and updates the placement at once.
    pub(crate) fn follow_layout(&mut self, layout: Layout) {
        if layout > self.layout() {
            self.raise_layout(layout);
            self.refresh_placement();
        }
    }

    /// Follows the highest layout in the member table. That of a dead member counts too, since it may have
    /// made the change.
    pub(super) fn adopt_layout(&mut self) {
        if let Some(highest) = self.members.iter().filter_map(|m| m.info.layout).max() {
            self.raise_layout(highest);
        }
    }

    /// The lowest to the highest number of replicas in the layouts of this node and the live holders. `None`
    /// if they all agree with this node on that number and on the rule.
    pub(super) fn find_disagreement(&self) -> Option<RangeInclusive<usize>> {
        let own = self.layout();
        let others =
            self.live_holders().map(|m| self.layout_of(m)).filter(|layout| !layout.has_settings_of(own));
        let their_copies = others.map(|layout| layout.copies.count());
        let fewest = their_copies.clone().min()?;
        let most = their_copies.max()?;
        Some(fewest.min(self.copies())..=most.max(self.copies()))
    }
}
