//! Receives clients' watch requests at their gateway, and routes each to a `Feed`.
//!
//! A watcher long-polls: each request brings its position, and is answered with the changes after it. A
//! `Feed` polls the partitions' leaders for all watchers of one *source*: the change logs, or a rule's
//! history.
//!
//! Nothing is kept for a watcher between its requests, so a slow one costs no memory, and any node can take
//! it over.

use super::feed::Feed;
use super::waiting::Waiting;
use crate::context::Context;
use crate::replication::Replicas;
use messages::api::{Failure, Reply, RequestId};
use messages::compat::Capability;
use messages::key_watch::{CURSOR_NOW, KeyWatch, PositionLoss, WatchPosition, WatchReply, WatchSource};
use ring::{NodeId, Time};
use std::collections::BTreeMap;
use store::history::RULES_MAX;

/// Each rule needs up to two feeds, with and without whole transactions, and `Latest` needs one. The rest is
/// room for watches of rules that this node has not heard of yet, or that do not exist.
const FEEDS_MAX: usize = 3 * RULES_MAX;

/// The watch requests of one gateway.
#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    feeds: BTreeMap<WatchSource, Feed>,
}

impl Subscriber {
    /// Checks a watch request, and passes it to the feed of its source, which is created if necessary.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        id: RequestId,
        mut watch: KeyWatch,
    ) {
        let count = ctx.partitions.all().len();
        let Some(ring) = ctx.ring else {
            return ctx.reply(id, Reply::Failed(Failure::NotReady { phase: ctx.phase }));
        };
        if matches!(watch.source, WatchSource::Transactions(_))
            && !ctx.ring_has(Capability::WholeTransactions)
        {
            return ctx.reply(id, Reply::Failed(Failure::UpgradeNotFinished));
        }
        // Widening the prefix to that of its rule makes all watchers of the rule share a feed. If this node
        // has not heard of the rule yet, the prefix stays as it is, and the leaders look the rule up.
        let rule = watch.source.rule().and_then(|(scope, prefix)| ctx.history_rules.covering(scope, prefix));
        if let Some(rule) = rule
            && let WatchSource::History(_, prefix) | WatchSource::Transactions(prefix) = &mut watch.source
        {
            *prefix = rule.prefix.clone();
        }
        let has_no_room = self.feeds.len() >= FEEDS_MAX && !self.feeds.contains_key(&watch.source);
        // This cluster cannot have issued such a position. `CURSOR_NOW` is no log index, but a placeholder
        // for "start now".
        let is_foreign =
            |p: &WatchPosition| p.ring != ring || p.indexes.len() != count || p.indexes.contains(&CURSOR_NOW);
        if has_no_room
            || self.feeds.values().map(Feed::request_count).sum::<usize>() >= ctx.config.operations_max
        {
            return ctx.reply(id, Reply::Failed(Failure::Busy));
        } else if watch.position.as_ref().is_some_and(is_foreign) {
            return ctx.reply(id, Reply::PositionLost(PositionLoss::OtherRing));
        }
        let feed =
            self.feeds.entry(watch.source.clone()).or_insert_with_key(|source| Feed::new(source.clone()));
        let request = Waiting::new(id, watch, ring, count, ctx.now);
        feed.begin(ctx, replicas, request);
    }

    /// Ends all requests, because this node is no longer in their ring.
    pub(crate) fn forget_ring(&mut self, ctx: &mut Context) {
        for id in core::mem::take(&mut self.feeds).into_values().flat_map(Feed::into_requests) {
            ctx.reply(id, Reply::Failed(Failure::NotReady { phase: ctx.phase }));
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        self.feeds.values().filter_map(Feed::next_timeout).min().map(|at| at.max(ctx.now))
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        self.feeds.values_mut().for_each(|feed| feed.handle_timeout(ctx));
        self.feeds.retain(|_, feed| !feed.is_disposable());
    }

    /// Passes a leader's answer to the feed that has polled it, and drops the feeds that are no longer
    /// needed.
    pub(crate) fn on_reply(&mut self, ctx: &mut Context, from: NodeId, reply: WatchReply) {
        if let Some(feed) = self.feeds.values_mut().find(|feed| feed.awaits(from, reply.id)) {
            feed.on_reply(ctx, from, reply);
        }
        self.feeds.retain(|_, feed| !feed.is_disposable());
    }
}
