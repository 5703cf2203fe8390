//! The ring's layout, as this node knows it.
//!
//! The *layout* is the number of replicas of each partition and the rule by which they are placed, with a version that rises at
//! each change. The *founding* layout is the one with which the ring was created. A *holder* is a node that the placement gives
//! replicas.
//!
//! A change is decided in the ring's own collection (`admin::layout_record`), and spreads by gossip: each member publishes the
//! layout that it follows, and adopts any higher one in the member table.
//!
//! Invariants:
//! 1. Within one ring, a node's layout only rises, and a durable node syncs it before it has any effect.
//! 2. Initial memberships follow the founding layout, which never changes, so all founders agree on them.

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

    /// Takes the layouts of a ring that this node enters.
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
            self.barrier();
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

    /// Follows the highest layout in the member table. That of a dead member counts too, since it may have made the change.
    pub(super) fn adopt_layout(&mut self) {
        if let Some(highest) = self.members.iter().filter_map(|m| m.info.layout).max() {
            self.raise_layout(highest);
        }
    }

    /// The numbers of copies that the live holders aim at, if some of them follow another layout than this node.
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
