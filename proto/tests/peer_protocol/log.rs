//! A partition's log that uses every command and leaves something in every part of a snapshot.

use crate::samples::{ballot, key, membership};
use messages::Message;
use messages::message::AttemptResult;
use ring::{NodeId, PartitionId};
use store::collection::{KeyRange, Op, Put, RangeEnd, Txn};
use store::{
    Action, Change, CollectionEdit, Command, CommandResult, CommitId, CommitSessionId, Condition, Data,
    Intent, LeaseId, ObservedState, Records, SessionSeq, TxId, Value,
};

const PARTITION: PartitionId = PartitionId(7);

#[derive(Default)]
struct Replica {
    records: Records,
    /// The index of the last entry.
    index: u64,
    /// The client session of all actions: the index of the entry that opened it.
    session: u64,
    responses: Vec<CommandResult>,
}

impl Replica {
    /// Applies a command and returns its index.
    fn apply(&mut self, command: &Command) -> u64 {
        self.index += 1;
        self.responses.push(self.records.apply(self.index, command));
        self.index
    }

    /// The action's sequence number equals its index. The session retains the last few responses.
    fn act(&mut self, action: Action) -> u64 {
        let session_seq = SessionSeq {
            session: self.session,
            seq: self.index + 1,
            acked_up_to: self.index.saturating_sub(6),
        };
        self.apply(&Command::Execute { seq: session_seq, action })
    }

    fn change(&mut self, name: &str, change: Change) -> u64 {
        self.act(Action::Change { key: key(name), change, value_bytes_max: 64 })
    }

    fn edit(&mut self, collection: &str, edit: CollectionEdit) -> u64 {
        self.act(Action::Edit { collection: key(collection), edit })
    }

    fn write(&mut self, collection: &str, success: Vec<Op>) -> u64 {
        self.edit(collection, CollectionEdit::Txn(Txn { compares: Vec::new(), success, failure: Vec::new() }))
    }

    fn tx(&self, number: u64) -> TxId {
        TxId { partition: PARTITION, session: self.session, seq: number }
    }
}

fn plain_keys(replica: &mut Replica) {
    let list =
        |items: &[i64]| Value::encode(&Data::List(items.iter().map(|i| Data::Int((*i).into())).collect()));
    let put = |value, condition| Change::Put { value, condition };
    replica.change("number", put(Value::int(1), Condition::Absent));
    replica.change("number", put(Value::int(2), Condition::Absent));
    replica.change("number", Change::AddOnNumber { by: Value::int(40) });
    replica.change("number", Change::TestAndSet { old: Value::int(41), new: Value::int(42) });
    replica.change("list", Change::AddDelOnList { add: list(&[1, 2, 1]), remove: list(&[1]) });
    replica.change("list", Change::AddOnNumber { by: Value::int(1) });
    let version = replica.change("deleted", put(Value::int(3), Condition::Always));
    replica.change("deleted", Change::Delete { condition: Condition::Version(version) });
    let with_ttl = || Change::PutFor { value: Value::int(4), condition: Condition::Always, ttl_ms: 5000 };
    replica.change("expiring", with_ttl());
    let version = replica.change("expired", with_ttl());
    replica.apply(&Command::Expire { keys: vec![(key("expired"), version), (key("expiring"), version)] });
}

fn collections(replica: &mut Replica) {
    let put = |name: &str, value: i64, lease: i64| {
        Op::Put(Put {
            key: key(name),
            value: Some(Value::int(value)),
            lease: Some(LeaseId(lease)),
            include_previous: true,
        })
    };
    let delete = |name: &str| Op::Delete {
        span: KeyRange { from: key(name), until: RangeEnd::SingleKey },
        include_previous: true,
    };
    let granted = replica.edit("c", CollectionEdit::Grant { lease: LeaseId(101), ttl_s: 60 });
    replica.edit("c", CollectionEdit::Grant { lease: LeaseId(102), ttl_s: 70 });
    replica.edit("c", CollectionEdit::Grant { lease: LeaseId(103), ttl_s: 80 });
    replica.write("c", vec![put("a", 1, 0)]);
    let revision = replica.write("c", vec![put("a", 2, 0), put("b", 3, 101), put("c", 4, 102)]);
    replica.edit("c", CollectionEdit::Compact { revision });
    replica
        .write("c", vec![put("d", 5, 103), put("e", 6, 0), put("f", 7, 0), put("g", 8, 0), put("a", 9, 103)]);
    replica.write("c", vec![put("h", 10, 104)]);
    replica.write("c", vec![delete("e")]);
    replica.apply(&Command::ExpireLease { collection: key("c"), lease: LeaseId(101), granted });
    replica.edit("c", CollectionEdit::Revoke { lease: LeaseId(102) });
    replica.write("emptied", vec![put("a", 1, 0)]);
    let first = replica.write("emptied", vec![delete("a")]);
    replica.apply(&Command::Compact { collection: key("emptied"), first: first + 1 });
}

fn transactions(replica: &mut Replica) {
    let op = |seq| CommitId { session: CommitSessionId(200), seq };
    let write = |name: &str| vec![(key(name), ObservedState::Any, Intent::Put(Value::string(name)))];
    let up_to = replica.act(Action::Commit { keys: write("committed"), op: Some(op(201)) });
    replica.apply(&Command::ForgetCommits { up_to });
    replica.act(Action::Commit {
        keys: vec![(key("number"), ObservedState::Version(1), Intent::Delete)],
        op: None,
    });
    let tx = replica.tx(replica.index + 2);
    replica.act(Action::Lock { tx, keys: write("unlocked") });
    replica.act(Action::Decide { participants: vec![PARTITION], op: Some(op(202)) });
    replica.apply(&Command::FinishTx { tx, commits: true });
    replica.apply(&Command::ForgetDecision { tx });
    replica.act(Action::Lock { tx: replica.tx(300), keys: write("locked") });
    replica.change("locked", Change::Delete { condition: Condition::Always });
    replica.act(Action::Abort { tx: replica.tx(301) });
    replica.act(Action::Resolve { op: op(203) });
    replica.act(Action::Decide { participants: vec![PARTITION, PartitionId(8)], op: None });
}

/// The response to each entry of the log, then the final state as a snapshot in one chunk.
pub(crate) fn responses_and_snapshot() -> Vec<(String, Message)> {
    let mut replica = Replica::default();
    let closed = replica.apply(&Command::OpenSession { gateway: NodeId(400), nonce: 401 });
    replica.session = replica.apply(&Command::OpenSession { gateway: NodeId(402), nonce: 403 });
    replica.apply(&Command::CloseSession { session: closed });
    plain_keys(&mut replica);
    collections(&mut replica);
    transactions(&mut replica);

    let Replica { mut records, index, responses, .. } = replica;
    let response = |(operation, answer)| {
        (
            format!("entry-{operation}"),
            Message::AttemptReply { operation, attempt: 0, result: AttemptResult::Applied(answer) },
        )
    };
    let mut messages: Vec<_> = (1..).zip(responses).map(response).collect();
    records.begin_snapshot(500);
    let part = records.next_chunk(500, usize::MAX).expect("a chunk");
    let snapshot = Some(paxos::LogSnapshot { index, members: membership(), led_by: ballot(501) });
    messages.push((
        "snapshot".to_owned(),
        Message::SnapshotChunk { partition: PARTITION, transfer: 500, chunk: part, snapshot },
    ));
    messages
}
