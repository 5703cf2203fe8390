//! A toy store whose state lives outside all processes, so that any of them may join, leave or crash.

use super::bugs::Bug;
use super::toy_core::unused_core_methods;
use dht::Core;
use dht::partition::Partition;
use messages::api::Phase;
use messages::{Effect, Event, Failure, Message, Reply, Request, RequestId};
use ring::{NodeRef, RingId, Time};
use sim::network::address;
use sim::{Machine, Settings};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use store::{ChangeOutcome, Key, Record};

thread_local! {
    static MEMORY: RefCell<(u64, BTreeMap<Key, Record>)> = const { RefCell::new((0, BTreeMap::new())) };
}

/// Executes a request after a short delay and replies after another, so that a crash can fall in between.
pub(crate) struct Shared {
    effects: VecDeque<Effect>,
    timers: BTreeMap<(Time, u64), (RequestId, Result<Request, Reply>)>,
    next: u64,
    is_leaving: bool,
}

impl Shared {
    fn after(&mut self, now: Time, what: (RequestId, Result<Request, Reply>)) {
        self.next += 1;
        self.timers.insert((now + Duration::from_millis(2), self.next), what);
    }

    fn execute(request: Request) -> Reply {
        MEMORY.with_borrow_mut(|(n, records)| {
            *n += 1;
            match request {
                Request::Get { key } => {
                    let r = records.entry(key).or_default();
                    Reply::Value { value: r.value.clone(), version: r.version }
                }
                Request::Change { key, change } => {
                    let r = records.entry(key).or_default();
                    match change.apply(r, usize::MAX) {
                        ChangeOutcome::Write(value) => {
                            *r = Record { version: *n, value: value.clone() };
                            Reply::Changed { version: *n, value: value.filter(|_| change.returns_value()) }
                        }
                        ChangeOutcome::Unchanged => Reply::Changed { version: r.version, value: None },
                        ChangeOutcome::Refused(refusal) => {
                            Reply::Refused { refusal, version: r.version, value: r.value.clone() }
                        }
                    }
                }
                Request::Leave => {
                    if Bug::LosesKeyOnLeave.is_active() {
                        records.pop_first();
                    }
                    Reply::Left { is_clean: true }
                }
                _ => Reply::Ok,
            }
        })
    }
}

impl Core for Shared {
    unused_core_methods!();

    fn handle_message(&mut self, _: Time, _: NodeRef, _: Message) {}

    fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        if let Request::Start { seeds, .. } = &request {
            // The founder's first start is the only one before anything is written.
            if *seeds == [address(1)] && id == RequestId(1) {
                MEMORY.set((0, BTreeMap::new()));
            }
            self.effects.push_back(Effect::Reply { id, reply: Reply::Ok });
            self.effects.push_back(Effect::Emit(Event::Joined {
                ring: RingId(1),
                is_founder: false,
                awaits_level: false,
            }));
            return;
        }
        if self.is_leaving {
            let reply = Reply::Failed(Failure::NotReady { phase: Phase::Leaving });
            self.effects.push_back(Effect::Reply { id, reply });
            return;
        }
        self.is_leaving |= request == Request::Leave;
        self.after(now, (id, Ok(request)));
    }

    fn handle_timeout(&mut self, now: Time) {
        while let Some(e) = self.timers.first_entry().filter(|e| e.key().0 <= now) {
            match e.remove() {
                (id, Ok(request)) => {
                    let reply = Self::execute(request);
                    self.after(now, (id, Err(reply)));
                }
                (id, Err(reply)) => self.effects.push_back(Effect::Reply { id, reply }),
            }
        }
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    fn next_timeout(&self) -> Option<Time> {
        self.timers.keys().next().map(|k| k.0)
    }
}

impl Machine for Shared {
    const IS_REPLICATED: bool = false;

    fn new(_: &Settings, _: NodeRef, _: u64, _: Time) -> Self {
        Shared { effects: VecDeque::new(), timers: BTreeMap::new(), next: 0, is_leaving: false }
    }

    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        std::iter::empty()
    }
}
