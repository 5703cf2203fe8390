//! The mutations of watches that span partitions. Each alters what a leader reads from its history or its
//! change log.

use super::{MutantNode, Rule};
use messages::Message;
use messages::history::HistoryAnswer;
use messages::key_watch::{CURSOR_NOW, CURSOR_UNLISTED, EventKind, PositionLoss, WatchReply, WatchReport};
use messages::message::AttemptResult;
use std::sync::Arc;
use store::history::Cause;
use store::transaction::places::Role;

impl MutantNode {
    pub(super) fn mutate_history_poll(&self, message: &mut Message) {
        let Message::HistoryPoll(poll) = message else { return };
        for progress in poll.progress.values_mut() {
            match self.rule {
                Rule::ListingContinued => progress.unlisted_from = None,
                Rule::RelistedSkipped => progress.relisted.clear(),
                _ => {}
            }
        }
    }

    pub(super) fn mutate_change_reports(&self, message: &mut Message) {
        if let (Rule::ChangesNamed, Message::ChangePollReply(reply)) = (self.rule, message) {
            reply.reports.iter_mut().for_each(|report| _ = report.changes.pop());
        }
    }

    pub(super) fn mutate_history_reports(&self, message: &mut Message) {
        let Message::HistoryPollReply(reply) = message else { return };
        reply.reports.iter_mut().for_each(|report| self.mutate_history_report(report));
    }

    pub(super) fn mutate_for_whole_transactions(&self, message: &mut Message) {
        match message {
            Message::AttemptReply { result: AttemptResult::History(answer), .. }
                if self.rule == Rule::WholeAwaitsEnds =>
            {
                if let HistoryAnswer::End(end) = &mut **answer {
                    *end = 0;
                }
            }
            Message::ScanReply(_, reply) if self.rule == Rule::WholeAwaitsEnds => {
                reply.page.ends.iter_mut().for_each(|(_, end)| *end = 0);
            }
            Message::TransactionPollReply(_, sent) => {
                let mut reply = WatchReply::from((**sent).clone());
                reply.reports.iter_mut().for_each(|report| self.mutate_places(report));
                **sent = reply.into();
            }
            _ => {}
        }
    }

    fn mutate_places(&self, report: &mut WatchReport) {
        if self.rule == Rule::WholeAwaitsLocks && report.watermark > 0 {
            report.watermark = report.up_to;
        }
        for placed in report.events.iter_mut().filter_map(|event| event.placed.as_mut()) {
            let is_joint = placed.places.iter().all(|place| place.role != Role::Locks);
            let kept = placed.places.iter().filter(|place| match self.rule {
                Rule::WholeAwaitsReads => place.role != Role::Reads,
                Rule::WholeAwaitsJointParts => {
                    !is_joint || place.role == Role::Reads || place.partition == report.partition
                }
                _ => true,
            });
            let places = kept.collect();
            Arc::make_mut(placed).places = places;
        }
    }

    fn mutate_history_report(&self, report: &mut WatchReport) {
        let events = &mut report.events;
        match self.rule {
            // The copy still converges, as that of a watch of the latest values does.
            Rule::ChangesComplete
                if events.len() > 1
                    && events[0].name == events[1].name
                    && events[0].item == events[1].item =>
            {
                events.remove(0);
            }
            Rule::ChangesOnce => {
                let last = events.last().cloned();
                events.extend(last);
            }
            Rule::ChangesOrdered if events.iter().all(|event| event.kind != EventKind::Listed) => {
                events.reverse()
            }
            Rule::ExpiriesDelivered => events.retain(|event| event.kind != EventKind::Applied(Cause::Expiry)),
            Rule::GapsReported => {
                events.retain(|event| !matches!(event.kind, EventKind::Gap | EventKind::Restored))
            }
            Rule::LossesReported if !matches!(report.after, CURSOR_NOW | CURSOR_UNLISTED) => {
                let head = self.partition(report.partition).map(|p| p.log.chosen());
                if let (Some(PositionLoss::History(_) | PositionLoss::Salvaged), Some(head)) =
                    (report.loss, head)
                {
                    (report.loss, report.up_to) = (None, head);
                }
            }
            _ => {}
        }
    }
}
