//! The data of an autoscaler's ring, which fills its memory or its links and must survive every step.

use super::Autoscaler;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::run::{HEAL_TIME, Run};
use crate::settings::autoscaler::Strain;
use crate::workload::keys_in;
use core::time::Duration;
use messages::api::Failure;
use messages::{Reply, Request};
use ring::PartitionId;
use store::{Change, Condition, Key, Value};

const TRIES_MAX: usize = 20;

fn put(key: &Key, value: &Value) -> Request {
    let change = Change::Put { value: value.clone(), condition: Condition::Always };
    Request::Change { key: key.clone(), change }
}

impl<M: Machine> Run<M> {
    /// Writes values to one partition after another, until the plan's number is reached or the ring is as
    /// full as planned.
    pub(super) fn write_values(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        let (partitions, mut refusals) = (self.settings.config.partitions, 0);
        for (n, id) in (0..a.plan.values).zip((0..partitions).map(PartitionId).cycle()) {
            // Zones and sizes may fill one node early.
            let is_enough = match a.plan.strain {
                Strain::Full => refusals >= partitions / 4,
                Strain::None | Strain::SlowLinks(_) | Strain::NearlyFull => {
                    self.has_node_above(80, a.plan.value_bytes)
                }
            };
            if is_enough {
                break;
            }
            let Some(key) = keys_in(&self.settings.config, id, format!("value {n}")).next() else { continue };
            let value = Value::bytes(&vec![n.to_le_bytes()[0]; a.plan.value_bytes]);
            match self.ask_any(&put(&key, &value))? {
                Some(Reply::Changed { .. }) => {
                    a.values.push((key, value));
                    refusals = 0;
                }
                Some(Reply::Failed(Failure::Full)) if a.plan.strain == Strain::Full => refusals += 1,
                reply => return violated("I6", format!("a write to the new ring was answered {reply:?}")),
            }
        }
        if refusals > 0 {
            self.cluster.coverage().count("ring filled");
        }
        // The nodes report their loads.
        self.run_for(Duration::from_secs(2))
    }

    /// Whether some node would use more than this share of its memory with `more_bytes`.
    pub(super) fn has_node_above(&self, percent: usize, more_bytes: usize) -> bool {
        self.cluster.processes().any(|p| {
            let config = self.settings.topology.config_at(p.me.addr, &self.settings.config);
            // A durable follower applies its entries only when it learns that they are decided.
            let undecided = p.machine.partitions().flat_map(|p| p.log.undecided());
            let undecided_bytes: usize = undecided.map(|(_, entry)| entry.wire_bytes()).sum();
            let used_bytes = p.machine.memory_usage().live_bytes + undecided_bytes + more_bytes;
            used_bytes > config.memory_bytes_max / 100 * percent
        })
    }

    pub(super) fn read_values(&mut self, a: &Autoscaler) -> Result<(), Violation> {
        for (key, written) in &a.values {
            let reply = self.ask_any(&Request::Get { key: key.clone() })?;
            if !matches!(reply, Some(Reply::Value { value: Some(value), .. }) if value == *written) {
                return violated("handover", format!("{key:?} is lost\n{}", self.cluster.describe()));
            }
        }
        Ok(())
    }

    /// Waits until no partition refuses a new key for lack of memory.
    pub(super) fn require_writes_to_every_partition(&mut self) -> Result<(), Violation> {
        let mut refusals = 0;
        for id in (0..self.settings.config.partitions).map(PartitionId) {
            let Some(key) = keys_in(&self.settings.config, id, "probe".to_owned()).next() else { continue };
            // Other failures come from the faults, which go on.
            while self.ask_any(&put(&key, &Value::bytes(&[1; 10])))? == Some(Reply::Failed(Failure::Full)) {
                refusals += 1;
                if refusals > HEAL_TIME.as_secs() {
                    let text = format!("{id} refuses writes although a node was added");
                    return violated("room", format!("{text}\n{}", self.cluster.describe()));
                }
                self.sleep(Duration::from_secs(1))?;
            }
        }
        Ok(())
    }

    /// Repeats a request at the serving nodes until it succeeds, or finds the ring full.
    fn ask_any(&mut self, request: &Request) -> Result<Option<Reply>, Violation> {
        let mut reply = None;
        for node in self.cluster.serving().into_iter().cycle().take(TRIES_MAX) {
            reply = self.ask(node.id, request.clone())?;
            let is_final = match &reply {
                Some(Reply::Failed(failure)) => *failure == Failure::Full,
                Some(_) => true,
                None => false,
            };
            if is_final {
                break;
            }
        }
        Ok(reply)
    }
}
