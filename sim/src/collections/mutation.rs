//! Mutations of collection requests and query results.

use crate::mutation::Rule;
use dht::Message;
use dht::collections::{Query, View};
use dht::message::{Outcome, Work};
use ring::{NodeId, NodeRef};
use std::collections::BTreeMap;
use store::collection::{Item, Page, Revision};
use store::{Action, Edit, Key};

/// Per-node state of the collection mutations.
#[derive(Debug, Default)]
pub(crate) struct Shown {
    /// The collection of each pending range read, by gateway and operation.
    asked: BTreeMap<(NodeId, u64), Key>,
    pages: BTreeMap<Key, Vec<Item>>,
}

impl Shown {
    /// Records an inbound range read.
    pub(crate) fn hear(&mut self, from: NodeRef, message: &Message) {
        if let Message::Attempt { operation, work: Work::Look(name, Query::Page(..)), .. } = message {
            self.asked.insert((from.id, *operation), name.clone());
        }
    }

    /// Alters an outbound message so that it violates `rule`.
    pub(crate) fn tell(&mut self, rule: Rule, to: NodeRef, message: &mut Message) {
        if let Message::Attempt { work: Work::Do(_, Action::Edit { edit, .. }), .. } = message
            && let (Rule::LeasesLast, Edit::Grant { ttl_s, .. }) = (rule, edit)
        {
            *ttl_s = 1;
        } else if let Message::Answered { operation, outcome: Outcome::Looked(looked), .. } = message
            && let Ok(looked) = &mut **looked
        {
            if let View::Changes { revisions, .. } = &mut looked.view {
                misorder(rule, revisions);
            } else if let View::Page(page) = &mut looked.view
                && let Some(name) = self.asked.remove(&(to.id, *operation))
                && rule == Rule::RangesOneMoment
            {
                self.mix(name, page);
            }
        }
    }

    fn mix(&mut self, name: Key, page: &mut Page) {
        let before = self.pages.insert(name, page.items.clone()).unwrap_or_default();
        let half = page.items.len() / 2;
        for item in page.items.iter_mut().take(half) {
            if let Some(old) = before.iter().find(|i| i.key == item.key) {
                *item = old.clone();
            }
        }
    }
}

fn misorder(rule: Rule, revisions: &mut Vec<Revision>) {
    if rule == Rule::EventsOnce {
        revisions.extend(revisions.last().cloned());
    } else if revisions.len() > 1 && rule == Rule::EventsAll {
        revisions.remove(0);
    } else if rule == Rule::EventsOrdered {
        revisions.reverse();
    }
}
