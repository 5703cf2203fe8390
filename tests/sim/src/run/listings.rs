//! Runs the clients of the scenario `listings`.

use super::{HEAL_TIME, Run};
use crate::cluster::SimTimer;
use crate::invariants::{Violation, violated};
use crate::listings::serial::SerialOrder;
use crate::machine::Machine;
use crate::run_kind::Scenario;
use messages::Reply;
use ring::NodeId;

impl<M: Machine> Run<M> {
    pub(super) fn issue_listing_call(&mut self, client: usize, node: NodeId) -> Result<(), Violation> {
        if self.listings.is_idle(client) {
            self.count_issued();
        }
        let request = self.listings.next_request(client, self.cluster.timestamp().0);
        self.open_listing_calls.insert(self.cluster.request(node, request)?, client);
        Ok(())
    }

    pub(super) fn on_listing_reply(&mut self, client: usize, reply: Option<Reply>, at: u64) {
        let has_failed = matches!(reply, None | Some(Reply::Failed(_)));
        self.listings.on_reply(client, reply, at, self.cluster.coverage());
        if self.listings.is_idle(client) || has_failed {
            self.schedule_client(client);
        } else {
            let pause = self.workload.draw().heavy_tailed(self.settings.think_time / 8);
            self.cluster.schedule(pause, SimTimer::Client(client));
        }
    }

    /// After healing, lists all keys in a transaction, and then checks the history.
    pub(super) fn check_listings(&mut self) -> Result<(), Violation> {
        if self.settings.scenario != Scenario::Listings {
            return Ok(());
        }
        let (client, before) = (self.settings.clients, self.listings.listings_committed);
        let end = self.cluster.now() + self.settings.scaled(HEAL_TIME);
        while self.listings.listings_committed == before {
            let (Some(node), true) = (self.cluster.serving().first().copied(), self.cluster.now() < end)
            else {
                return violated(
                    "I6",
                    format!("no listing commits after healing\n{}", self.cluster.describe()),
                );
            };
            if self.listings.is_idle(client) {
                self.listings.plan_full_listing(client);
            }
            self.issue_listing_call(client, node.id)?;
            let limit = self.settings.config.operation_deadline * 6;
            self.until(limit, "a listing was never answered", Run::is_answered_now)?;
        }
        match self.listings.check() {
            SerialOrder::Found => Ok(()),
            SerialOrder::Impossible(text) => violated("listings", text),
            SerialOrder::Undecided => {
                violated("listings undecided", "the search for an order gave up".to_owned())
            }
        }
    }
}
