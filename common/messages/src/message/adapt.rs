//! Rewrites a message for a connection with an older protocol.

use super::{AttemptResult, Message, PartitionOp, Rejection};
use crate::collections::{LegacyListing, Query};
use crate::compat::{Capability, Protocol};
use crate::greeting::Willingness;
use crate::stale::StaleTarget;
use ring::members::MemberInfo;

impl Message {
    /// Adapts the message to a connection's protocol, and returns whether it can be sent there.
    #[allow(clippy::wildcard_enum_match_arm, reason = "few messages have an older form")]
    pub fn adapt_to(&mut self, protocol: Protocol) -> bool {
        let lacks = |capability| !protocol.has(capability);
        for member in self.members_mut() {
            member.layout.take_if(|_| lacks(Capability::Layouts));
            member.leadership.take_if(|_| lacks(Capability::LeadershipReports));
            member.health.take_if(|_| lacks(Capability::HealthReports));
        }
        match self {
            // A joining node cannot know the receiver's release.
            Message::Join { info, .. } if lacks(Capability::Profiles) => info.profile = None,
            Message::Attempt { op: PartitionOp::Query(_, query), .. } => match *query {
                Query::LeaseOutside(lease, _) if lacks(Capability::LeaseFilters) => {
                    *query = Query::Lease(lease)
                }
                Query::LeaseKeysAfter(lease, _) if lacks(Capability::LeasePages) => {
                    *query = Query::Lease(lease)
                }
                Query::LeasesAfter(_) if lacks(Capability::LeasePages) => *query = Query::Leases,
                _ => {}
            },
            Message::Greeting(greeting)
                if greeting.willingness == Willingness::SlowDisk && lacks(Capability::SlowDiskGreetings) =>
            {
                greeting.willingness = Willingness::Stopping;
            }
            Message::StaleRead { target, .. } if lacks(Capability::LeasePages) => {
                if let StaleTarget::LeasesAfter(name, _) = &**target {
                    **target = StaleTarget::Leases(name.clone());
                }
            }
            Message::AttemptReply { result: AttemptResult::Rejected(r @ Rejection::Overloaded), .. }
                if lacks(Capability::OverloadRejections) =>
            {
                *r = Rejection::Busy
            }
            Message::LocalCollections { listing, local } if lacks(Capability::CollectionSummaries) => {
                let collections = LegacyListing::of(&local.listing);
                *self = Message::ListCollectionsReply { listing: *listing, collections };
            }
            Message::FreshnessDigest { check_id, .. } if lacks(Capability::FreshnessDigests) => {
                *self = Message::FreshnessCheck { check_id: *check_id };
            }
            Message::Relay { messages, .. } => messages.retain_mut(|m| m.adapt_to(protocol)),
            _ => {}
        }
        protocol.carries(self)
    }

    /// The member table entries in this message.
    #[allow(clippy::wildcard_enum_match_arm, reason = "few messages have any")]
    fn members_mut(&mut self) -> &mut [MemberInfo] {
        match self {
            Message::Join { info, .. } => core::slice::from_mut(info),
            Message::JoinAccepted(grant) => &mut grant.members,
            Message::JoinAcceptedAtLevel(grant, ..)
            | Message::JoinAcceptedWithLayout(grant, ..)
            | Message::JoinAcceptedWithVersion(grant, ..) => &mut grant.members,
            Message::Greeting(greeting) => core::slice::from_mut(&mut greeting.info),
            Message::Gossip(gossip) => gossip.members_mut(),
            _ => &mut [],
        }
    }
}
