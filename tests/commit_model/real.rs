//! Runs the model's entries on a real `store::Records`.
//!
//! Each position of the model has a fixed version. The real entries that the model does not count lie between
//! those.

use crate::partition::{
    Answer, COORDINATORS, Call, Coordinator, Data, Entry, Id, Need, Partition, Position, RECOVERY_STEP,
    Ticket,
};
use ring::{NodeId, PartitionId};
use store::backup::BackupEntry;
use store::recovery::{RECOVERY_ID_SHIFT, recovery_id};
use store::restore::{RestoreId, RestoreStep};
use store::transaction::access::{Access, Accesses, Conclusion, Evaluation, KeyAccess};
use store::transaction::commit_id::{CommitTicket, ReadPoint};
use store::transaction::once::{CollectionDenial, CollectionPart, Guard, OnceConclusion, OnceTicket};
use store::{
    Action, Change, CollectionEdit, Command, CommandResult, CommitId, CommitSessionId, Condition, Index,
    Intent, Key, LeaseId, ObservedState, Records, SessionSeq, TxId, Value,
};

/// The log indexes from one position to the next.
const POSITION_INDEXES: Index = 1 << 20;
const VALUE_BYTES_MAX: u64 = 1 << 10;
pub(crate) const LEASE: LeaseId = LeaseId(7);

pub(crate) fn key() -> Key {
    Key::new(b"key")
}

pub(crate) fn collection() -> Key {
    Key::new(b"collection")
}

pub(crate) fn counter(id: Id) -> Key {
    Key::new(&[b'#', id])
}

pub(crate) fn commit_id(id: Id) -> CommitId {
    CommitId { session: CommitSessionId(1), seq: id.into() }
}

fn version(position: Position) -> Index {
    (Index::from(position / RECOVERY_STEP) << RECOVERY_ID_SHIFT)
        + Index::from(position % RECOVERY_STEP + 1) * POSITION_INDEXES
}

pub(crate) fn once_ticket(id: Id, point: Position) -> OnceTicket {
    let version = version(point);
    OnceTicket { id: commit_id(id), point: ReadPoint { recovery_id: recovery_id(version), version } }
}

fn accesses(keys: Vec<KeyAccess>) -> Accesses {
    Accesses { keys, started_us: 1, clock_us: 1, value_bytes_max: VALUE_BYTES_MAX }
}

fn put(condition: Condition) -> Change {
    Change::Put { value: Value::int(0), condition }
}

/// What a coordinator makes of a result.
pub(crate) fn answer(result: CommandResult) -> Answer {
    match result {
        CommandResult::Done { .. } | CommandResult::Edited(_) => Answer::Done,
        CommandResult::Evaluated(evaluated) if evaluated.evaluation == Evaluation::Complete => {
            Answer::Applied
        }
        CommandResult::Evaluated(evaluated) if evaluated.evaluation == Evaluation::Refused => {
            Answer::ConditionFailed
        }
        CommandResult::Concluded(concluded) if concluded.collection.is_ok() => Answer::Applied,
        CommandResult::Concluded(concluded)
            if matches!(concluded.collection, Err(CollectionDenial::GuardLost(_))) =>
        {
            Answer::GuardLost
        }
        CommandResult::Conflict(keys) if keys.is_empty() => Answer::Denied,
        CommandResult::Conflict(_) => Answer::Changed,
        CommandResult::Committed => Answer::Committed,
        CommandResult::Forgotten => Answer::Forgotten,
        CommandResult::Aborted => Answer::Aborted,
        CommandResult::Closed => Answer::Closed,
        CommandResult::Evaluated(_)
        | CommandResult::Concluded(_)
        | CommandResult::Joint(_)
        | CommandResult::EvaluatedAt(..)
        | CommandResult::Refused { .. }
        | CommandResult::Locked(_)
        | CommandResult::NameSpent { .. } => panic!("the model has no answer for {result:?}"),
    }
}

/// A partition's state machine, with the sessions of the gateways that write to it.
pub(crate) struct RealPartition {
    pub(crate) records: Records,
    index: Index,
    /// The current operation of each coordinator.
    coordinators: [SessionSeq; COORDINATORS],
    /// The last operation of everyone else.
    others: SessionSeq,
    /// The keys that were written under a lock. They have the version of their `Prepare`, which the model
    /// does not count.
    locked_versions: Vec<(Position, Index)>,
}

impl RealPartition {
    pub(crate) fn new() -> RealPartition {
        let (records, coordinators, others, locked_versions) = Default::default();
        let mut real = RealPartition { records, index: 0, coordinators, others, locked_versions };
        real.others = real.open_session();
        real.coordinators = core::array::from_fn(|_| real.open_session());
        real.index = version(0);
        real
    }

    pub(crate) fn tx(&self, of: Coordinator) -> TxId {
        let SessionSeq { session, seq, .. } = self.coordinators[usize::from(of)];
        TxId { partition: PartitionId(0), session, seq }
    }

    pub(crate) fn key_version(&self, position: Position) -> Index {
        let locked = self.locked_versions.iter().find(|(written_at, _)| *written_at == position);
        locked.map_or(version(position), |(_, version)| *version)
    }

    /// Applies an entry that takes the model's partition from `before` to `after`.
    pub(crate) fn apply(&mut self, entry: Entry, before: &Partition, after: &Partition) -> Answer {
        if after.position != before.position && !matches!(entry, Entry::BeginRestore(_)) {
            self.index = version(after.position) - self.records.version_at(0) - 1;
        }
        let result = match entry {
            Entry::Conclude { by, ticket, need, has_locks } => {
                self.execute_as(by, self.conclusion(ticket, need, has_locks.then(|| self.tx(by))))
            }
            Entry::Fence { by, ticket: Ticket { call: Call::Commit, id, point } } => {
                self.execute_as(by, Action::FenceOnce(once_ticket(id, point)))
            }
            Entry::Fence { by, ticket: Ticket { call: Call::Execute, id, .. } } => {
                self.execute_as(by, Action::Resolve { op: commit_id(id) })
            }
            Entry::Prepare { by, id, need } => {
                self.execute(Action::Prepare { tx: self.tx(by), accesses: Box::new(self.accesses(id, need)) })
            }
            Entry::Finish { of, commits } => {
                if let (Some(lock), true) =
                    (self.records.lookup(&key()).lock, after.position != before.position)
                {
                    self.locked_versions.push((after.position, lock.version));
                }
                self.log(&Command::FinishTx { tx: self.tx(of), commits })
            }
            Entry::Abort { of } => self.execute(Action::Abort { tx: self.tx(of) }),
            Entry::NextOperation(of) => {
                self.next_operation(of);
                return Answer::Done;
            }
            Entry::CloseSession(of) => {
                self.log(&Command::CloseSession { session: self.tx(of).session });
                return Answer::Done;
            }
            // A real table is too large to fill in each step. One test shows that both have the same effect.
            Entry::Forget | Entry::Displace => {
                let up_to = before.oldest_id().map_or(0, |(recorded_at, ..)| version(recorded_at));
                self.log(&Command::ForgetCommits { up_to })
            }
            Entry::SetKey(true) => self.change(key(), put(Condition::Always)),
            Entry::SetKey(false) => self.delete(key()),
            Entry::SetLease(is_held) => self.set_lease(is_held),
            Entry::OtherTransaction => {
                let empty = Conclusion {
                    tx: None,
                    participants: Vec::new().into(),
                    ticket: None,
                    accesses: accesses(Vec::new()),
                };
                self.execute(Action::Conclude(Box::new(empty)));
                return Answer::Done;
            }
            Entry::BeginRestore(first) => self.begin_restore(first),
            Entry::FinishRestore(data) => self.finish_restore(data),
            Entry::Salvage => {
                self.index += 1;
                return Answer::Done;
            }
        };
        answer(result)
    }

    pub(crate) fn denies_without_entry(&self, ticket: Ticket, need: Need) -> bool {
        !self.records.overwritten_keys(&self.conclusion(ticket, need, None), self.index).is_empty()
    }

    /// Runs an action in a session that no coordinator uses.
    pub(crate) fn execute(&mut self, action: Action) -> CommandResult {
        self.others = SessionSeq { seq: self.others.seq + 1, acked_up_to: self.others.seq, ..self.others };
        self.log(&Command::Execute { seq: self.others, action })
    }

    fn execute_as(&mut self, by: Coordinator, action: Action) -> CommandResult {
        self.log(&Command::Execute { seq: self.coordinators[usize::from(by)], action })
    }

    fn log(&mut self, command: &Command) -> CommandResult {
        self.index += 1;
        self.records.apply(self.index, command)
    }

    fn open_session(&mut self) -> SessionSeq {
        self.log(&Command::OpenSession { gateway: NodeId(1), nonce: self.index });
        SessionSeq { session: self.records.version_at(self.index), seq: 1, acked_up_to: 0 }
    }

    fn next_operation(&mut self, of: Coordinator) {
        let TxId { session, seq, .. } = self.tx(of);
        self.coordinators[usize::from(of)] = match self.records.sessions().get(session) {
            Some(_) => SessionSeq { session, seq: seq + 1, acked_up_to: seq },
            None => self.open_session(),
        };
    }

    fn accesses(&self, id: Id, need: Need) -> Accesses {
        let update = |key, change| KeyAccess {
            key,
            seen: ObservedState::Any,
            access: Access::Update(change),
            wants_value: true,
        };
        let mut keys = vec![update(counter(id), Change::AddOnNumber { by: Value::int(1) })];
        match need {
            Need::Nothing | Need::Lease => {}
            Need::Absent => keys.push(update(key(), put(Condition::Absent))),
            Need::Unchanged(seen) => keys.push(KeyAccess {
                key: key(),
                seen: seen
                    .map_or(ObservedState::Absent(0), |seen| ObservedState::Version(self.key_version(seen))),
                access: Access::Write(Intent::Put(Value::int(0))),
                wants_value: false,
            }),
        }
        accesses(keys)
    }

    fn conclusion(&self, ticket: Ticket, need: Need, tx: Option<TxId>) -> Action {
        let (accesses, participants) = (self.accesses(ticket.id, need), vec![PartitionId(0)].into());
        if ticket.call == Call::Execute {
            let ticket = Some(CommitTicket { id: commit_id(ticket.id), read: None, is_repeated: false });
            return Action::Conclude(Box::new(Conclusion { tx, participants, ticket, accesses }));
        }
        let guarded = || CollectionPart {
            name: collection(),
            guards: vec![Guard::Lease(LEASE)],
            reads: Vec::new(),
            edit: None,
        };
        let (ticket, collection) =
            (once_ticket(ticket.id, ticket.point), (need == Need::Lease).then(guarded));
        Action::ConcludeOnce(Box::new(OnceConclusion { ticket, tx, participants, accesses, collection }))
    }

    fn change(&mut self, key: Key, change: Change) -> CommandResult {
        self.execute(Action::Change { key, change, value_bytes_max: VALUE_BYTES_MAX })
    }

    fn delete(&mut self, key: Key) -> CommandResult {
        self.change(key, Change::Delete { condition: Condition::Always })
    }

    fn set_lease(&mut self, is_held: bool) -> CommandResult {
        let edit = if is_held {
            CollectionEdit::Grant { lease: LEASE, ttl_s: 60 }
        } else {
            CollectionEdit::Revoke { lease: LEASE }
        };
        self.execute(Action::Edit { collection: collection(), edit })
    }

    fn restore(&mut self, step: RestoreStep) -> CommandResult {
        self.execute(Action::Restore { id: RestoreId { backup: 1, run: 1 }, step })
    }

    fn begin_restore(&mut self, first: Position) -> CommandResult {
        for key in self.records.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.delete(key);
        }
        self.set_lease(false);
        self.restore(RestoreStep::Begin { first_version: version(first) })
    }

    fn finish_restore(&mut self, data: Data) -> CommandResult {
        let entry = |key, number: u8, version| BackupEntry::Key {
            key,
            value: Value::int(number.into()),
            version,
            ttl_ms: None,
        };
        let counters = (0..).zip(data.effects).filter(|(_, count)| *count > 0);
        let mut entries: Vec<_> = counters.map(|(id, count)| entry(counter(id), count, 1)).collect();
        entries.extend(data.key.map(|position| entry(key(), 0, self.key_version(position))));
        entries.extend(data.has_lease.then(|| BackupEntry::Lease {
            collection: collection(),
            lease: LEASE,
            ttl_s: 60,
        }));
        self.restore(RestoreStep::Load(entries));
        self.restore(RestoreStep::Finish)
    }
}
