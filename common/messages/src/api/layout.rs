//! Changes of a ring's layout, and their progress.

use ring::NodeRef;
use ring::layout::{Copies, Layout, PlacementRule};

/// What to change. The default changes nothing, and only asks for the layout and the progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LayoutChange {
    /// The new number of copies.
    pub copies: Option<Copies>,
    /// The new placement rule.
    pub rule: Option<PlacementRule>,
}

/// Why a layout was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutRefusal {
    /// Some partitions have no quorum, or this node is cut off from them.
    NoQuorum,
    /// Another change was decided while this one was under way.
    Overtaken,
    /// The ring has only this many durable nodes, so memory-only nodes would hold replicas.
    TooFewDurable(usize),
    /// This node would receive replicas, and its disk is full or has failed.
    Impaired(NodeRef),
    /// This node would use this many thousandths of its memory for data.
    TooFull(NodeRef, u64),
}

/// The estimated data of a node that receives replicas, once they have arrived and others have gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forecast {
    /// The node.
    pub node: NodeRef,
    /// Its data.
    pub data_bytes: u64,
}

/// What a layout requires, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayoutReport {
    /// The layout before the request.
    pub before: Layout,
    /// The requested layout, which the figures below are about.
    pub wanted: Layout,
    /// Whether this request has changed the number of copies or the rule.
    pub is_changed: bool,
    /// Why the layout was not changed, or in a dry run would not be.
    pub refusal: Option<LayoutRefusal>,
    /// How many zones the placement of `before` can lose, if `wanted` differs and every holder has a zone.
    pub tolerated_zones_before: Option<usize>,
    /// The same for the placement of `wanted`.
    pub tolerated_zones: Option<usize>,
    /// The nodes that hold replicas.
    pub holders: usize,
    /// The partitions of the ring.
    pub partitions: usize,
    /// The partitions that are not known to have their target members.
    pub partitions_pending: usize,
    /// The replicas that have to be copied for them.
    pub replicas_to_copy: usize,
    /// Their estimated size.
    pub bytes_to_copy: u64,
    /// The nodes that receive them.
    pub receivers: Vec<Forecast>,
    /// The live holders that do not follow this node's layout yet.
    pub outdated: Vec<NodeRef>,
}

impl LayoutReport {
    /// The used share of a node's memory for data, in thousandths, above which it is too full to receive
    /// replicas for a change. That leaves a margin for those that it has yet to give away.
    pub const USED_PER_MILLE_MAX: u64 = 800;
}
