//! A toy store with a single copy at host 1 and a selectable bug, for testing the simulator.

use super::bugs::Bug;
use super::toy_core::unused_core_methods;
use dht::partition::Partition;
use dht::{Config, Core};
use messages::message::{AttemptResult, PartitionOp};
use messages::{Effect, Event, Failure, Message, Reply, Request, RequestId};
use ring::{NodeId, NodeRef, PartitionId, RingId, Time};
use sim::network::address;
use sim::{Machine, Settings};
use std::collections::{BTreeMap, VecDeque};
use store::{Action, CommandResult, Key, Record, SessionSeq, Value};

struct Open {
    id: RequestId,
    work: PartitionOp,
    attempt: u32,
    received: Time,
    sent: Time,
}

pub(crate) struct Toy {
    me: NodeRef,
    config: Config,
    last: u64,
    open: BTreeMap<u64, Open>,
    effects: VecDeque<Effect>,
    n: u64,
    records: BTreeMap<Key, (Record, Record)>,
    answers: BTreeMap<(NodeId, u64), AttemptResult>,
    cache: BTreeMap<Key, (u64, Option<Value>)>,
}

impl Toy {
    fn send(&mut self, operation: u64, attempt: u32, work: PartitionOp) {
        let to = NodeRef { id: NodeId::ANY, addr: address(1) };
        let message = Message::Attempt {
            partition: PartitionId(0),
            operation,
            attempt,
            waits_for_locks: true,
            promise_count: 0,
            op: work,
        };
        self.effects.push_back(Effect::Send { to, message, trace: None });
    }

    fn execute(&mut self, from: NodeId, operation: u64, work: PartitionOp) -> AttemptResult {
        if !Bug::ExecutesTwice.is_active()
            && let Some(outcome) = self.answers.get(&(from, operation))
        {
            return outcome.clone();
        }
        let (key, change) = match work {
            PartitionOp::Read(key) => (key, None),
            PartitionOp::Execute(_, Action::Change { key, change, .. }) => (key, Some(change)),
            _ => unreachable!("the toy asks for nothing else"),
        };
        let (record, before) = self.records.entry(key).or_default();
        self.n += 1;
        if Bug::Reverts.is_active() && self.n.is_multiple_of(50) {
            *record = before.clone();
        }
        let (version, value) = (record.version, record.value.clone());
        let outcome = match change.map(|c| (c.apply(record, usize::MAX), c)) {
            None => AttemptResult::Read { version, value },
            Some((store::ChangeOutcome::Write(new), change)) => {
                if !Bug::LosesWrites.is_active() || !self.n.is_multiple_of(15) {
                    *before = std::mem::replace(record, Record { version: self.n, value: new.clone() });
                }
                let value = new.filter(|_| change.returns_value());
                AttemptResult::Applied(CommandResult::Done { version: self.n, value })
            }
            Some((store::ChangeOutcome::Unchanged, _)) => {
                AttemptResult::Applied(CommandResult::Done { version, value: None })
            }
            Some((store::ChangeOutcome::Refused(refusal), _)) => {
                AttemptResult::Applied(CommandResult::Refused { refusal, version, value })
            }
        };
        self.answers.insert((from, operation), outcome.clone());
        outcome
    }

    fn reply(&mut self, id: RequestId, reply: Reply) {
        if Bug::NeverReplies.is_active() && id.0.is_multiple_of(60) {
            return;
        }
        self.effects.push_back(Effect::Reply { id, reply: reply.clone() });
        if Bug::RepliesTwice.is_active() && id.0.is_multiple_of(60) {
            self.effects.push_back(Effect::Reply { id, reply });
        }
    }
}

impl Core for Toy {
    unused_core_methods!();

    fn handle_message(&mut self, _: Time, from: NodeRef, message: Message) {
        match message {
            Message::Attempt { operation, attempt, op: work, .. } => {
                let outcome = self.execute(from.id, operation, work);
                let message = Message::AttemptReply { operation, attempt, result: outcome };
                self.effects.push_back(Effect::Send { to: from, message, trace: None });
            }
            Message::AttemptReply { operation, result: outcome, .. } => {
                let Some(open) = self.open.remove(&operation) else { return };
                let reply = match outcome {
                    AttemptResult::Read { version, value } => {
                        if let PartitionOp::Read(key) = open.work {
                            self.cache.insert(key, (version, value.clone()));
                        }
                        Reply::Value { value, version }
                    }
                    AttemptResult::Applied(CommandResult::Done { version, value }) => {
                        Reply::Changed { version, value }
                    }
                    AttemptResult::Applied(CommandResult::Refused { refusal, version, value }) => {
                        Reply::Refused { refusal, version, value }
                    }
                    _ => unreachable!("the toy sends no such answer"),
                };
                self.reply(open.id, reply);
            }
            _ => unreachable!("the toy sends no such message"),
        }
    }

    fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        let work = match request {
            Request::Start { .. } => {
                self.effects.push_back(Effect::Reply { id, reply: Reply::Ok });
                let ring = RingId(1);
                let is_creator = self.me.addr == address(1);
                self.effects.push_back(Effect::Emit(Event::Joined {
                    ring,
                    is_founder: is_creator,
                    awaits_level: false,
                }));
                return;
            }
            Request::Leave => return self.reply(id, Reply::Left { is_clean: true }),
            Request::Get { key } => PartitionOp::Read(key),
            Request::Change { key, change } => PartitionOp::Execute(
                SessionSeq::default(),
                Action::Change { key, change, value_bytes_max: u64::MAX },
            ),
            _ => return self.reply(id, Reply::Ok),
        };
        if Bug::ReadsStale.is_active()
            && let PartitionOp::Read(key) = &work
            && id.0.is_multiple_of(5)
            && let Some((version, value)) = self.cache.get(key).cloned()
        {
            return self.reply(id, Reply::Value { value, version });
        }
        self.last += 1;
        self.send(self.last, 1, work.clone());
        self.open.insert(self.last, Open { id, work, attempt: 1, received: now, sent: now });
    }

    fn handle_timeout(&mut self, now: Time) {
        let mut over = Vec::new();
        let mut retries = Vec::new();
        for (operation, o) in &mut self.open {
            if now.since(o.received) >= self.config.operation_deadline {
                over.push(*operation);
            } else if now.since(o.sent) >= self.config.attempt_timeout {
                o.sent = now;
                o.attempt += 1;
                retries.push((*operation, o.attempt, o.work.clone()));
            }
        }
        for (operation, attempt, work) in retries {
            self.send(operation, attempt, work);
        }
        for o in over.iter().filter_map(|s| self.open.remove(s)).collect::<Vec<_>>() {
            let waited = now.since(o.received);
            let failure = if Bug::FailsButApplies.is_active() {
                Failure::Unavailable { waited }
            } else {
                Failure::Unknown { waited }
            };
            self.reply(o.id, Reply::Failed(failure));
        }
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    fn next_timeout(&self) -> Option<Time> {
        let deadline = |o: &Open| {
            (o.received + self.config.operation_deadline).min(o.sent + self.config.attempt_timeout)
        };
        self.open.values().map(deadline).min()
    }
}

impl Machine for Toy {
    const IS_REPLICATED: bool = false;

    fn new(settings: &Settings, me: NodeRef, _: u64, _: Time) -> Self {
        Toy {
            me,
            config: settings.config.clone(),
            last: 0,
            open: BTreeMap::new(),
            effects: VecDeque::new(),
            n: 0,
            records: BTreeMap::new(),
            answers: BTreeMap::new(),
            cache: BTreeMap::new(),
        }
    }

    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        std::iter::empty()
    }
}
