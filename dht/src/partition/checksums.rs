//! The replicas' part in a *follower read*, which keeps a large result off the network.
//!
//! The leader reads as usual, but replies with the checksum of a large result. The gateway reads the same
//! version from its own replica, and uses that if the checksums are equal (`gateway::follower_reads`).
//!
//! Invariant: a follower supplies data only if it has applied all that the leader had applied, and its data
//! has the leader's version and checksum. So a damaged follower changes no result.
//!
//! Source: `docs/design/reads.md`, "Follower reads".

use super::{AttemptCaller, Partition};
use crate::context::Context;
use messages::collections::{Query, QueryData, QueryResult};
use messages::compat::Capability;
use messages::message::{AttemptResult, ResultChecksum};
use store::collection::{RangeEnd, RangePage, RangeQuery};
use store::{Key, checksum};

/// A page counts as large already at the size of a large value divided by this. The leader sends a smaller
/// one itself.
const SMALL_PAGE_DIVISOR: usize = 16;

/// The version and the checksum of a result, if it is a value or a page that is too large to be worth
/// sending. For a page, the version is the collection's revision.
fn summarize(ctx: &Context, result: &AttemptResult) -> Option<(u64, u32)> {
    if let AttemptResult::Read { version, value: Some(value) } = result {
        return ctx.config.is_large(value.as_bytes().len()).then(|| (*version, checksum::of_value(value)));
    }
    let AttemptResult::Queried(queried) = result else { return None };
    let queried = queried.as_ref().as_ref().ok()?;
    let QueryData::Page(page) = &queried.data else { return None };
    let is_large = queried.wire_bytes() >= ctx.config.large_bytes_min() / SMALL_PAGE_DIVISOR;
    is_large.then(|| (queried.revision, checksum::of_page(page)))
}

impl Partition {
    /// At the leader: sends the result of a read, or its checksum to a caller that has a replica.
    #[inline]
    pub(super) fn respond_to_read(
        &self,
        ctx: &mut Context,
        caller: AttemptCaller,
        mut result: AttemptResult,
    ) {
        if caller.wants_checksum
            && let Some((version, checksum)) = summarize(ctx, &result)
        {
            let point = self.records.read_point(self.log.chosen());
            result = AttemptResult::Checksum(ResultChecksum { version, point, checksum });
        }
        caller.respond(ctx, result);
    }

    /// Whether this is a follower that learns of decisions as soon as its leader does, and the leader can
    /// send checksums. With a quorum of two at most, the leader's vote and its own show that an entry is
    /// decided.
    #[inline]
    fn can_serve_follower_reads(&self, ctx: &Context) -> bool {
        !self.log.is_leader()
            && self.log.leader().is_some()
            && self.log.members().quorum() <= 2
            && ctx.ring_has(Capability::CheckedReads)
    }

    /// Whether to serve a query by a follower read, which is worth it for a range.
    pub(crate) fn prefers_follower_read(&self, ctx: &Context, query: &Query) -> bool {
        let is_range = matches!(query, Query::Page(range, _) if range.span.until != RangeEnd::SingleKey);
        is_range && self.can_serve_follower_reads(ctx)
    }

    /// Whether to serve a plain key by a follower read. That is worth it only if this replica has a large
    /// value for the key.
    #[inline]
    pub(crate) fn prefers_follower_key_read(&self, ctx: &Context, key: &Key) -> bool {
        // A replica that is small as a whole has no large value. These conditions spare most reads the
        // lookup.
        if !ctx.config.is_large(self.records.bytes()) || !self.can_serve_follower_reads(ctx) {
            return false;
        }
        let value = self.records.lookup(key).record.and_then(|record| record.value);
        value.is_some_and(|value| ctx.config.is_large(value.as_bytes().len()))
    }

    /// Whether this replica has applied all that the leader had applied. Comparing the value's version would
    /// not be enough: a restore keeps the backup's versions, so a replica that has missed one may have other
    /// data under the same version.
    fn has_reached(&self, leader: &ResultChecksum) -> bool {
        let own = self.records.read_point(self.log.chosen());
        own.recovery_id == leader.point.recovery_id
            && own.version >= leader.point.version
            && !self.records.is_restoring()
    }

    /// The value of a plain key, if this replica has the one that the leader has read. It may lack that even
    /// if it is current, because the leader may have read a write intent.
    pub(crate) fn checked_value(&self, key: &Key, leader: &ResultChecksum) -> Option<AttemptResult> {
        let record = self.records.lookup(key).record?;
        if !self.has_reached(leader) || record.version != leader.version {
            return None;
        }
        let value = record.to_value().filter(|value| checksum::of_value(value) == leader.checksum)?;
        Some(AttemptResult::Read { version: leader.version, value: Some(value) })
    }

    /// A page of a range, if this replica has the one that the leader has read.
    pub(crate) fn checked_page(
        &self,
        ctx: &Context,
        name: &Key,
        query: &Query,
        leader: &ResultChecksum,
    ) -> Option<AttemptResult> {
        let (Query::Page(range, budget), true) = (query, self.has_reached(leader)) else { return None };
        // The revision 0 asks for the latest state. If this replica has applied later writes meanwhile, it
        // has to read at the leader's revision instead.
        let is_ahead =
            range.revision == 0 && self.records.collections().get(name).revision() != leader.version;
        let range =
            RangeQuery { revision: if is_ahead { leader.version } else { range.revision }, ..range.clone() };
        let page = self.page(ctx, name, &range, *budget).ok()?;
        if checksum::of_page(&page) != leader.checksum {
            return None;
        }
        let data = QueryData::Page(RangePage { revision: leader.version, ..page });
        Some(AttemptResult::Queried(Box::new(Ok(QueryResult { revision: leader.version, data }))))
    }
}
