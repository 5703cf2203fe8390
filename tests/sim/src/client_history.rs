//! The client history: operations with their invocation and completion.
//!
//! Invariants:
//! 1. Timestamps are sequence numbers in the run's single event order, so they are totally ordered.
//! 2. An operation is applied, not applied, or of unknown outcome. One without a reply is unknown.

use core::fmt;
use messages::{Failure, Reply};
use ring::Time;
use std::collections::BTreeMap;
use store::{Change, ChangeRefusal, Key, Value};

/// The operation that a client invoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// A linearizable read.
    Get,
    /// A write.
    Change(Change),
}

/// The outcome of an operation, as the client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOutcome {
    /// The read answered this state.
    Value {
        /// The value, if the key was there.
        value: Option<Value>,
        /// Its version; 0 if the key was absent and has no tombstone.
        version: u64,
    },
    /// The write was applied.
    Changed {
        /// The version after it.
        version: u64,
        /// The new value, if the reply included it.
        value: Option<Value>,
    },
    /// The key's state, given here, did not allow the write.
    Refused {
        /// The reason for the refusal.
        refusal: ChangeRefusal,
        /// The version.
        version: u64,
        /// The value.
        value: Option<Value>,
    },
    /// Definitely not applied.
    Failed(String),
    /// May have been applied, or may still be applied later.
    Unknown,
}

impl ClientOutcome {
    /// Converts a node's reply. A missing reply, or one of an unexpected type, is an unknown outcome.
    pub fn of(reply: Option<Reply>) -> ClientOutcome {
        match reply {
            Some(Reply::Value { value, version }) => ClientOutcome::Value { value, version },
            Some(Reply::Changed { version, value }) => ClientOutcome::Changed { version, value },
            Some(Reply::Refused { refusal, version, value }) => {
                ClientOutcome::Refused { refusal, version, value }
            }
            Some(Reply::Failed(Failure::Unknown { .. })) => ClientOutcome::Unknown,
            Some(Reply::Failed(other)) => ClientOutcome::Failed(crate::coverage::variant(&other)),
            Some(
                Reply::Ok
                | Reply::Edited(_)
                | Reply::Queried(_)
                | Reply::Keys(_)
                | Reply::Found(_)
                | Reply::History(_)
                | Reply::Swept(_)
                | Reply::ClientSnapshot(_)
                | Reply::KeyChanges(_)
                | Reply::PositionLost(_)
                | Reply::Stale { .. }
                | Reply::Status(_)
                | Reply::Stats(_)
                | Reply::Inspected(_)
                | Reply::Verified(_)
                | Reply::Differences(_)
                | Reply::Collections(_)
                | Reply::LocalCollections(_)
                | Reply::Members(_)
                | Reply::Ring(_)
                | Reply::Transacted(_)
                | Reply::Point { .. }
                | Reply::Located(_)
                | Reply::LookedUp(_)
                | Reply::Layout(_)
                | Reply::Recovered(_)
                | Reply::Dissolved(_)
                | Reply::Scanned { .. }
                | Reply::Left { .. }
                | Reply::Stopped { .. }
                | Reply::Removed(_)
                | Reply::Upgrade(_)
                | Reply::Backup(_),
            )
            | None => ClientOutcome::Unknown,
        }
    }

    /// Whether the client got a result: a value, an acknowledgement or a refusal.
    pub fn is_answered(&self) -> bool {
        matches!(
            self,
            ClientOutcome::Value { .. } | ClientOutcome::Changed { .. } | ClientOutcome::Refused { .. }
        )
    }

    /// The version in the reply, if any.
    pub fn version(&self) -> Option<u64> {
        match self {
            ClientOutcome::Value { version, .. }
            | ClientOutcome::Changed { version, .. }
            | ClientOutcome::Refused { version, .. } => Some(*version).filter(|v| *v > 0),
            ClientOutcome::Failed(_) | ClientOutcome::Unknown => None,
        }
    }

    /// The value and version that the client observed, if any.
    pub fn observed_state(&self) -> Option<(&Option<Value>, u64)> {
        match self {
            ClientOutcome::Value { value, version } | ClientOutcome::Refused { value, version, .. } => {
                Some((value, *version))
            }
            ClientOutcome::Changed { .. } | ClientOutcome::Failed(_) | ClientOutcome::Unknown => None,
        }
    }
}

/// One operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op {
    /// The client that invoked it.
    pub client: usize,
    /// The operation.
    pub action: ClientAction,
    /// The sequence number of the invocation.
    pub invoked: u64,
    /// The sequence number of the completion; `None` while pending.
    pub completed: Option<u64>,
    /// The simulated times of invocation and completion.
    pub times: (Time, Option<Time>),
    /// The outcome.
    pub outcome: ClientOutcome,
}

impl Op {
    /// The latest point at which it can take effect; unbounded if the outcome is unknown.
    pub fn latest_effect(&self) -> u64 {
        match (&self.outcome, self.completed) {
            (ClientOutcome::Unknown, _) | (_, None) => u64::MAX,
            (_, Some(at)) => at,
        }
    }

    /// Whether it neither took effect nor observed anything.
    pub fn has_no_effect(&self) -> bool {
        matches!(self.outcome, ClientOutcome::Failed(_))
            || (self.outcome == ClientOutcome::Unknown && self.action == ClientAction::Get)
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{:>6} .. ", self.invoked)?;
        match self.completed {
            Some(c) => write!(f, "{c:>6}] {} .. {}", self.times.0, self.times.1.unwrap_or_default())?,
            None => write!(f, " never] {} .. never", self.times.0)?,
        }
        write!(f, " client {}: {} -> {:?}", self.client, ClientAction::text(&self.action), self.outcome)
    }
}

impl ClientAction {
    fn text(&self) -> String {
        match self {
            ClientAction::Get => "Get".to_owned(),
            ClientAction::Change(c) => format!("{c:?}"),
        }
    }
}

/// All operations of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    ops: Vec<(Key, Op)>,
}

impl History {
    /// Records an invocation and returns its id.
    pub fn invoke(&mut self, client: usize, key: Key, action: ClientAction, at: (u64, Time)) -> usize {
        let op = Op {
            client,
            action,
            invoked: at.0,
            completed: None,
            times: (at.1, None),
            outcome: ClientOutcome::Unknown,
        };
        self.ops.push((key, op));
        self.ops.len() - 1
    }

    /// Records a completion.
    pub fn complete(&mut self, id: usize, outcome: ClientOutcome, at: (u64, Time)) {
        if let Some((_, op)) = self.ops.get_mut(id) {
            op.outcome = outcome;
            op.completed = Some(at.0);
            op.times.1 = Some(at.1);
        }
    }

    /// The operation with this id.
    pub fn get(&self, id: usize) -> Option<&Op> {
        self.ops.get(id).map(|(_, op)| op)
    }

    /// All operations in the order of invocation.
    pub fn iter(&self) -> impl Iterator<Item = &(Key, Op)> {
        self.ops.iter()
    }

    /// The number of operations.
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Whether the history is empty.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// The operations by key, each in the order of invocation.
    pub fn by_key(&self) -> BTreeMap<Key, Vec<Op>> {
        let mut out: BTreeMap<Key, Vec<Op>> = BTreeMap::new();
        for (k, op) in &self.ops {
            out.entry(k.clone()).or_default().push(op.clone());
        }
        out
    }
}
