//! Pins what has no bytes of its own: the effects of interleaved transactions.

use crate::samples::key;
use messages::compat::Level;
use ring::{NodeId, PartitionId};
use std::collections::HashSet;
use store::collection::{Compare, CompareNote, CompareOperand, KeyRange, Op, Put, Relation, Txn};
use store::transaction::access::{Access, Accesses, Conclusion, KeyAccess};
use store::transaction::commit_id::{CommitTicket, ReadPoint};
use store::transaction::once::{CollectionPart, Guard, OnceConclusion, OnceTicket};
use store::{
    Action, Change, CollectionEdit, Command, CommitId, CommitSessionId, Condition, Intent, LeaseId,
    ObservedState, Records, SessionName, SessionSeq, TxId, Value,
};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const ENTRIES: u64 = 1000;

/// Makes commands that depend only on a seed and their index. A library's generator could change its
/// sequence.
struct Generator {
    state: u64,
    index: u64,
    level: Level,
}

impl Generator {
    fn below(&mut self, limit: u64) -> u64 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.state >> 33) % limit
    }

    fn pick<T, const N: usize>(&mut self, choices: [T; N]) -> T {
        let position = usize::try_from(self.below(ring::to_u64(N))).expect("it is small");
        choices.into_iter().nth(position).expect("it is in range")
    }

    /// Whether to make something that level 5 has added. Below that level it draws nothing, so the earlier
    /// logs stay the same.
    fn picks_level_5(&mut self, one_in: u64) -> bool {
        self.level.includes(Level::L5) && self.below(one_in) == 0
    }

    /// The same for level 6.
    fn picks_level_6(&mut self, one_in: u64) -> bool {
        self.level.includes(Level::L6) && self.below(one_in) == 0
    }

    fn recent_index(&mut self) -> u64 {
        self.index.saturating_sub(self.below(12))
    }

    /// A few transactions run at a time, so that their commands meet.
    fn tx(&mut self) -> TxId {
        TxId { partition: PartitionId(7), session: 9, seq: self.index / 40 * 3 + self.below(3) }
    }

    fn commit_id(&mut self) -> CommitId {
        CommitId { session: CommitSessionId(5), seq: self.index / 20 + self.below(4) }
    }

    fn read_point(&mut self) -> Option<ReadPoint> {
        let point = ReadPoint { recovery_id: self.pick([0, 0, 0, 1]), version: self.recent_index() };
        self.pick([None, Some(point), Some(point)])
    }

    fn value(&mut self) -> Value {
        let number = Value::int(self.pick([1, 2, 3]));
        self.pick([number.clone(), number.clone(), number, Value::string(&"x".repeat(1100))])
    }

    fn seen(&mut self) -> ObservedState {
        use ObservedState::{Absent, Any, Version};
        let index = self.recent_index();
        self.pick([Any, Any, Any, Any, Absent(index), Version(index)])
    }

    fn intent(&mut self) -> Intent {
        let value = self.value();
        if self.picks_level_5(3) {
            return Intent::PutKeepingTtl(value);
        }
        self.pick([Intent::Keep, Intent::Delete, Intent::Put(value.clone()), Intent::PutFor(value, 9000)])
    }

    fn change(&mut self) -> Change {
        let (value, condition) = (self.value(), self.pick([Condition::Always, Condition::Absent]));
        if self.picks_level_5(2) {
            let ttl_ms = self.pick([None, Some(7000)]);
            return self.pick([
                Change::SetTtl { ttl_ms, condition },
                Change::Put { value, condition }.keeping_ttl(),
                Change::AddOnNumber { by: Value::int(1) }.keeping_ttl(),
            ]);
        }
        self.pick([
            Change::AddOnNumber { by: Value::int(1) },
            Change::Delete { condition: Condition::Always },
            Change::PutFor { value, condition, ttl_ms: 5000 },
        ])
    }

    fn accesses(&mut self) -> Accesses {
        let mut keys = Vec::new();
        for name in KEYS {
            let writes =
                [Access::Write(self.intent()), Access::Rewrite(self.value()), Access::Update(self.change())];
            let write = self.pick(writes);
            let access = self.pick([Access::Read, Access::Read, Access::Reserve, write.clone(), write]);
            let wants_value = matches!(access, Access::Update(_)) || self.below(2) == 0;
            if self.below(3) == 0 {
                keys.push(KeyAccess { key: key(name), seen: self.seen(), access, wants_value });
            }
        }
        Accesses {
            keys,
            started_us: self.recent_index(),
            clock_us: self.recent_index(),
            value_bytes_max: 2000,
        }
    }

    fn conclusion(&mut self) -> Conclusion {
        let (id, read, is_repeated) = (self.commit_id(), self.read_point(), self.below(2) == 0);
        let (tx, ticket) = (self.tx(), CommitTicket { id, read, is_repeated });
        Conclusion {
            tx: self.pick([None, Some(tx)]),
            participants: vec![PartitionId(7), PartitionId(8)].into(),
            ticket: self.pick([None, Some(ticket), Some(ticket)]),
            accesses: self.accesses(),
        }
    }

    /// Its notes are arbitrary, so that it shows which keys a replica does not compare again.
    fn edit_with_note(&mut self) -> Action {
        let rest = key(self.pick(KEYS));
        let note = CompareNote { revision: self.below(self.index), rest: self.pick([None, Some(rest)]) };
        let compare = |target| Compare { span: KeyRange::all(), relation: Relation::NotEqual, target };
        let compares =
            vec![compare(CompareOperand::Note(note)), compare(CompareOperand::Value(Value::int(1)))];
        let (name, value) = (key(self.pick(KEYS)), Some(self.value()));
        let put =
            vec![Op::Put(Put { key: name, value, lease: Some(LeaseId::NONE), include_previous: false })];
        let edit = CollectionEdit::LiveTxn(Txn { compares, success: put.clone(), failure: put });
        Action::Edit { collection: key("jobs"), edit }
    }

    /// A few leases exist at a time, so that keys move between them.
    fn lease(&mut self) -> LeaseId {
        self.pick([1, 2, 3].map(LeaseId))
    }

    /// Gives a key a lease or takes it away, which ends a lease that was granted for keys.
    fn edit_with_lease(&mut self) -> CollectionEdit {
        let (name, value, lease) = (key(self.pick(KEYS)), Some(self.value()), self.lease());
        let delete = Op::Delete { span: KeyRange::one(name.clone()), include_previous: false };
        let lease = Some(self.pick([lease, lease, LeaseId::NONE]));
        let put = Op::Put(Put { key: name, value, lease, include_previous: false });
        let is_missing = Compare {
            span: KeyRange::one(key(self.pick(KEYS))),
            relation: Relation::Equal,
            target: CompareOperand::Version(0),
        };
        let compares = self.pick([Vec::new(), Vec::new(), vec![is_missing]]);
        let success = vec![self.pick([put.clone(), put, delete])];
        CollectionEdit::LiveTxn(Txn { compares, success, failure: Vec::new() })
    }

    fn once_ticket(&mut self) -> OnceTicket {
        let id = CommitId { session: CommitSessionId(5), seq: self.index / 2 + self.below(4) };
        let recovery_id = self.pick([0, 0, 0, 0, 0, 0, 0, 1]);
        OnceTicket { id, point: ReadPoint { recovery_id, version: self.recent_index() } }
    }

    fn collection_part(&mut self) -> CollectionPart {
        let (name, revision) = (key(self.pick(KEYS)), self.below(self.index / 8 + 1));
        let guards = [Guard::Lease(self.lease()), Guard::Lock { key: name.clone(), token: revision }];
        let (guard, edit) = (self.pick(guards), self.edit_with_lease());
        CollectionPart {
            name: key("leased"),
            guards: self.pick([Vec::new(), Vec::new(), vec![guard]]),
            reads: self.pick([Vec::new(), Vec::new(), vec![(name.clone(), 0)], vec![(name, revision)]]),
            edit: self.pick([None, Some(edit.clone()), Some(edit)]),
        }
    }

    fn action_of_level_6(&mut self) -> Action {
        let collection = key("leased");
        match self.below(8) {
            0 => Action::FenceOnce(self.once_ticket()),
            1 => {
                let edit = CollectionEdit::GrantForKeys { lease: self.lease(), ttl_s: 60 };
                Action::Edit { collection, edit }
            }
            2 | 3 => Action::Edit { collection, edit: self.edit_with_lease() },
            _ => {
                let Conclusion { tx, participants, accesses, .. } = self.conclusion();
                let (ticket, part) = (self.once_ticket(), self.collection_part());
                let collection = self.pick([None, Some(part.clone()), Some(part)]);
                Action::ConcludeOnce(Box::new(OnceConclusion {
                    ticket,
                    tx,
                    participants,
                    accesses,
                    collection,
                }))
            }
        }
    }

    fn named_session(&mut self) -> Command {
        let name =
            SessionName { session: 100_000 + self.below(3), nonce: 4, generation: self.recent_index() };
        self.pick([
            Command::OpenNamedSession { gateway: NodeId(3), name },
            Command::CloseSession { session: name.session },
        ])
    }

    /// The commands of earlier levels are still in flight when a ring reaches a level.
    fn command(&mut self) -> Command {
        let (name, tx, id) = (key(self.pick(KEYS)), self.tx(), self.commit_id());
        if self.picks_level_5(20) {
            return self.named_session();
        }
        let (is_edit, is_of_level_6) = (self.picks_level_5(10), self.picks_level_6(2));
        let action = match self.below(20) {
            _ if is_of_level_6 => self.action_of_level_6(),
            _ if is_edit => self.edit_with_note(),
            0..=3 => return Command::FinishTx { tx, commits: self.below(2) == 0 },
            4 => {
                return Command::FinishTx {
                    tx: TxId { seq: tx.seq.saturating_sub(3), ..tx },
                    commits: false,
                };
            }
            5 => return Command::ForgetDecision { tx },
            6 => return Command::ForgetCommits { up_to: self.recent_index() },
            7 => {
                return Command::Expire {
                    keys: (self.index.saturating_sub(12)..self.index)
                        .map(|version| (name.clone(), version))
                        .collect(),
                };
            }
            8..=10 => Action::Prepare { tx, accesses: Box::new(self.accesses()) },
            11..=13 => Action::Conclude(Box::new(self.conclusion())),
            14 => Action::Fence { id, read: self.read_point() },
            15 => Action::Resolve { op: id },
            16 => Action::Abort { tx },
            17 => Action::Change { key: name, change: self.change(), value_bytes_max: 2000 },
            18 => Action::Lock { tx, keys: vec![(name, self.seen(), self.intent())] },
            _ => Action::Commit { keys: vec![(name, self.seen(), self.intent())], op: Some(id) },
        };
        Command::Execute {
            seq: SessionSeq { session: 1, seq: self.index, acked_up_to: self.index - 1 },
            action,
        }
    }
}

/// FNV-1a.
fn extend_hash(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Each line of the text has a seed, and the hash of every result and every state of its log. The number
/// counts the kinds of results.
fn effects(level: Level) -> (String, usize) {
    let (mut text, mut kinds_of_results) = (String::new(), HashSet::new());
    for seed in 0..8 {
        let (mut records, mut hash) = (Records::default(), 0xcbf2_9ce4_8422_2325);
        let mut generator = Generator { state: seed, index: 1, level };
        records.apply(1, &Command::OpenSession { gateway: NodeId(2), nonce: 3 });
        for index in 2..ENTRIES {
            generator.index = index;
            let command = generator.command();
            assert!(Level::OLDEST.allows(&command), "{command:?}");
            let result = records.apply(index, &command);
            let state = records.digest(None, usize::MAX).expect("there is no history").hash;
            hash = extend_hash(hash, &postcard::to_vec(&(&result, state)).expect("it can be encoded"));
            kinds_of_results.insert(core::mem::discriminant(&result));
        }
        text += &format!("{seed} {hash:016x}\n");
    }
    (text, kinds_of_results.len())
}

/// The golden hashes are those that release 0.8 computes.
#[test]
fn interleaved_commands_of_level_6_keep_their_effects() {
    let (text, kinds_of_results) = effects(Level::L6);
    assert!(text == include_str!("level-6-effects.txt"), "these differ from their golden hashes:\n{text}");
    assert_eq!(kinds_of_results, 12, "every kind of result occurs");
}

/// The golden hashes are those that release 0.7 computes.
#[test]
fn interleaved_commands_of_level_5_keep_their_effects() {
    let (text, kinds_of_results) = effects(Level::L5);
    assert!(text == include_str!("level-5-effects.txt"), "these differ from their golden hashes:\n{text}");
    assert_eq!(kinds_of_results, 11, "every kind of result occurs");
}

/// The golden hashes are those that release 0.6 computes.
#[test]
fn interleaved_transactions_of_level_4_keep_their_effects() {
    let (text, kinds_of_results) = effects(Level::from_number(4));
    assert_eq!(kinds_of_results, 8, "all but the results of collections and of closed sessions");
    assert!(text == include_str!("level-4-effects.txt"), "these differ from their golden hashes:\n{text}");
}
