//! The information that a node gossips about itself, which is its *entry* in the member table. All of it is
//! advisory.

use super::health::{Health, Impairment};
use super::leadership::{Fitness, Leadership};
use crate::ident::NodeRef;
use crate::layout::Layout;
use crate::profile::{Load, Profile};
use crate::space::Position;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;

/// A member's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberState {
    /// In the ring and responding.
    Alive,
    /// In the ring, and handing off its replicas before it leaves.
    Leaving,
    /// Has left after handing off all replicas.
    Left,
    /// Declared dead by the failure detector. It can refute this with a higher incarnation.
    Dead,
}

/// A node's entry in the member table. An entry with a higher (incarnation, state) supersedes a lower one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct MemberInfo {
    /// The node's id and peer address.
    pub node: NodeRef,
    /// The address at which it serves clients.
    pub client_addr: Option<SocketAddr>,
    /// Incremented by the node itself on every change to its entry, and to refute its death.
    pub incarnation: u64,
    /// Its lifecycle state.
    pub state: MemberState,
    /// Its position on the hash ring.
    pub position: Position,
    /// The number of partitions of which it is a member.
    pub replicas: u32,
    /// The number of keys in all of its replicas.
    pub keys: u64,
    /// Its memory usage in bytes.
    pub bytes: u64,
    /// Whether its memory is full.
    pub is_full: bool,
    /// How late its timers fire, in coarse steps. A high value means that it gets too little CPU time.
    pub scheduling_delay_ms: u16,
    /// The largest packet that gets through between it and most peers, or 0 if no limit was detected.
    pub packet_bytes_max: u16,
    /// The inputs to its placement.
    pub profile: Option<Arc<Profile>>,
    /// Its load. It is sent only together with a profile.
    pub load: Load,
    /// Its problems, if it has any.
    pub health: Option<Arc<Health>>,
    /// What it leads, and how well it would lead. Every node reports this, and no node stores it.
    pub leadership: Option<Arc<Leadership>>,
    /// The layout that it follows, unless that is the ring's founding layout.
    pub layout: Option<Layout>,
}

impl MemberInfo {
    /// The entry of a node that has just started, and has reported nothing.
    pub fn new(node: NodeRef) -> MemberInfo {
        MemberInfo {
            node,
            client_addr: None,
            incarnation: 1,
            state: MemberState::Alive,
            position: 0,
            replicas: 0,
            keys: 0,
            bytes: 0,
            is_full: false,
            scheduling_delay_ms: 0,
            packet_bytes_max: 0,
            profile: None,
            load: Load::default(),
            health: None,
            leadership: None,
            layout: None,
        }
    }

    /// How well it would lead.
    pub fn fitness(&self) -> Option<&Fitness> {
        self.leadership.as_ref().map(|l| &l.fitness)
    }

    /// What is wrong with its disk.
    pub fn impairment(&self) -> Option<Impairment> {
        self.health.as_ref()?.impairment
    }

    /// Whether it has been impaired for so long that other nodes should take over its replicas.
    pub fn wants_replacement(&self) -> bool {
        self.health.as_ref().is_some_and(|h| h.wants_replacement)
    }

    /// How far this entry differs from an earlier one of its node.
    pub(super) fn change_since(&self, earlier: &MemberInfo) -> EntryChange {
        let placed =
            |m: &MemberInfo| (m.node, m.state, m.position, m.layout, m.impairment(), m.wants_replacement());
        // The *standing* ranks members as leaders, and so is an input to the placement.
        let standing = |m: &MemberInfo| m.fitness().map(|f| f.standing).unwrap_or_default();
        if placed(self) != placed(earlier)
            || standing(self) != standing(earlier)
            || self.profile != earlier.profile
        {
            return EntryChange::Membership;
        }
        let MemberInfo { incarnation, keys, bytes, load, .. } = *earlier;
        let has_new_figures = (self.keys, self.bytes, self.load) != (keys, bytes, load);
        let is_rest_equal = MemberInfo { incarnation, keys, bytes, load, ..self.clone() } == *earlier;
        // A node's second incarnation confirms its join, so it is spread even if only its figures are new.
        if has_new_figures && is_rest_equal && incarnation > 1 {
            EntryChange::Figures
        } else {
            EntryChange::Report
        }
    }
}

/// What has changed in a member's entry, which decides how the change spreads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryChange {
    /// Only its counts of keys and bytes or its load, which every write changes. The member tells the nodes
    /// that its failure detector monitors. The others get the entry when they compare their tables
    /// (`exchange`), which avoids duplicates.
    Figures,
    /// Something else on which the placement does not depend. It is also piggybacked on the failure
    /// detector's messages.
    Report,
    /// Its state, or an input to the placement. It also justifies extra messages.
    Membership,
}

/// The encoding of [`MemberInfo`], which peer protocol 2 has frozen.
#[derive(Serialize, Deserialize)]
struct Encoded {
    node: NodeRef,
    optional: Optional,
    incarnation: u64,
    state: MemberState,
    position: Position,
    replicas: u32,
    keys: u64,
    bytes: u64,
    is_full: bool,
    scheduling_delay_ms: u16,
    packet_bytes_max: u16,
}

/// The first two variants have the encoding of protocol 2's optional client address. The others carry the
/// fields that later protocols have added, in the only place where the encoding can grow.
#[derive(Serialize, Deserialize)]
enum Optional {
    None,
    ClientAddr(SocketAddr),
    WithProfile(Option<SocketAddr>, Arc<Profile>, Load),
    WithHealth(Option<SocketAddr>, Option<Arc<Profile>>, Load, Arc<Health>),
    WithLeadership(Option<SocketAddr>, Option<Arc<Profile>>, Load, Option<Arc<Health>>, Arc<Leadership>),
    WithLayout(
        Option<SocketAddr>,
        Option<Arc<Profile>>,
        Load,
        Option<Arc<Health>>,
        Option<Arc<Leadership>>,
        Layout,
    ),
}

impl From<MemberInfo> for Encoded {
    fn from(m: MemberInfo) -> Encoded {
        let optional = match (m.profile, m.health, m.leadership, m.layout) {
            (profile, health, leadership, Some(layout)) => {
                Optional::WithLayout(m.client_addr, profile, m.load, health, leadership, layout)
            }
            (profile, health, Some(leadership), None) => {
                Optional::WithLeadership(m.client_addr, profile, m.load, health, leadership)
            }
            (profile, Some(health), None, None) => {
                Optional::WithHealth(m.client_addr, profile, m.load, health)
            }
            (Some(profile), None, None, None) => Optional::WithProfile(m.client_addr, profile, m.load),
            (None, None, None, None) => m.client_addr.map_or(Optional::None, Optional::ClientAddr),
        };
        Encoded {
            node: m.node,
            optional,
            incarnation: m.incarnation,
            state: m.state,
            position: m.position,
            replicas: m.replicas,
            keys: m.keys,
            bytes: m.bytes,
            is_full: m.is_full,
            scheduling_delay_ms: m.scheduling_delay_ms,
            packet_bytes_max: m.packet_bytes_max,
        }
    }
}

impl From<Encoded> for MemberInfo {
    fn from(m: Encoded) -> MemberInfo {
        let layout = if let Optional::WithLayout(.., layout) = m.optional { Some(layout) } else { None };
        let (client_addr, profile, load, health, leadership) = match m.optional {
            Optional::None => (None, None, Load::default(), None, None),
            Optional::ClientAddr(addr) => (Some(addr), None, Load::default(), None, None),
            Optional::WithProfile(addr, profile, load) => (addr, Some(profile), load, None, None),
            Optional::WithHealth(addr, profile, load, health) => (addr, profile, load, Some(health), None),
            Optional::WithLeadership(addr, profile, load, health, leadership) => {
                (addr, profile, load, health, Some(leadership))
            }
            Optional::WithLayout(addr, profile, load, health, leadership, _) => {
                (addr, profile, load, health, leadership)
            }
        };
        MemberInfo {
            node: m.node,
            client_addr,
            incarnation: m.incarnation,
            state: m.state,
            position: m.position,
            replicas: m.replicas,
            keys: m.keys,
            bytes: m.bytes,
            is_full: m.is_full,
            scheduling_delay_ms: m.scheduling_delay_ms,
            packet_bytes_max: m.packet_bytes_max,
            profile,
            load,
            health,
            leadership,
            layout,
        }
    }
}
