//! Lets a script check its schedule with a [consumer of every change](crate::consumer), as the campaigns do.

use super::Hosts;
use crate::consumer::{Consumer, ConsumerCounts, Excuses};
use crate::machine::Machine;
use dht::Config;
use messages::key_watch::Share;
use messages::{Reply, Request};
use ring::{Partitions, Space};
use store::Key;
use store::history::{Rule, Rules, Scope};

/// The requests after which a consumer of a few keys has certainly caught up.
const REQUESTS: usize = 8;

impl<M: Machine> Hosts<M> {
    /// Runs a script while all plain keys have a history, and lets a consumer at host 1 catch up afterwards.
    /// Returns what the consumer has met, or which of its checks has failed. The ring consists of `hosts`,
    /// and has the settings `config`.
    pub fn with_consumer(
        &mut self,
        hosts: &[u16],
        config: &Config,
        script: impl FnOnce(&mut Hosts<M>),
    ) -> Result<ConsumerCounts, String> {
        self.cluster.record_applied_states();
        let (scope, prefix) = (Scope::Keys, Key::new(b""));
        let rule = Rule { scope, prefix, created: 1, changed: 1, retention_ms: 1 << 40, bytes_max: 1 << 40 };
        let rules = Rules { revision: 1, all: vec![rule] };
        for host in hosts {
            assert_eq!(self.call(*host, Request::SetHistoryRules(rules.clone())), Reply::Ok);
        }
        self.advance_ms(3000);
        let space = Space::new(config.replication_factor).expect("the settings are valid");
        let partitions = Partitions::new(space, config.partitions).expect("the settings are valid");
        let mut consumer = Consumer::new(partitions, scope, &[""], Share::ALL, 1000, true);
        self.catch_up(&mut consumer)?;
        script(self);
        self.catch_up(&mut consumer)?;
        Ok(consumer.counts)
    }

    fn catch_up(&mut self, consumer: &mut Consumer) -> Result<(), String> {
        for _ in 0..REQUESTS {
            let reply = self.call(1, consumer.request());
            let (at, _) = self.cluster.timestamp();
            consumer.on_reply(reply, at, self.cluster.applied_states(), Excuses::default())?;
        }
        Ok(())
    }
}
