//! A sample of every peer message, covering every variant of every nested enum.
//!
//! Fields of the same type have different values, so that swapping two of them changes the bytes.

use messages::Message;
use messages::balance::{BalanceMessage, PlacementOverride};
use messages::collections::{LeaseView, Query, QueryData, QueryResult};
use messages::compat::Level;
use messages::greeting::{BootMark, Greeting, Willingness};
use messages::message::{
    AttemptResult, JoinRefusal, PartitionOp, Rejection, ReplicaKeyState, ReplicaSummary, RingInfo,
};
use paxos::{Ballot, Entry, Membership, PaxosBody};
use ring::members::{Gossip, MemberInfo, MemberState};
use ring::{ChordMessage, Load, NodeId, NodeRef, PartitionId, Peer, Profile, RingId, Zone};
use std::sync::Arc;
use store::collection::{
    CollectionItem, Compare, CompareOperand, KeyEvent, KeyRange, Op, OrderBy, PageBudget, Projection, Put,
    RangeEnd, RangeOrder, RangePage, RangeQuery, RangeResult, Relation, RevisionEvents, Txn, TxnOpResult,
    TxnResult,
};
use store::{
    Action, Change, ChangeRefusal, CollectionEdit, Command, CommandResult, CommitId, CommitSessionId,
    Condition, Data, EditResult, Intent, Key, LeaseId, ObservedState, SessionSeq, StoreError, TxId, TxStatus,
    Value,
};

const PARTITION: PartitionId = PartitionId(1023);
const TX: TxId = TxId { partition: PartitionId(21), session: 22, seq: 23 };
const OP: CommitId = CommitId { session: CommitSessionId(24), seq: 25 };
const SESSION_SEQ: SessionSeq = SessionSeq { session: 26, seq: 27, acked_up_to: 28 };
const LEASE: LeaseId = LeaseId(-29);

/// Even ids have an IPv4 address, odd ones an IPv6 address.
pub(crate) fn node(id: u64) -> NodeRef {
    let addr = if id.is_multiple_of(2) { "192.0.2.1:14195" } else { "[2001:db8::1]:14196" };
    NodeRef { id: NodeId(id), addr: addr.parse().expect("an address") }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name.as_bytes())
}

pub(crate) fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(u64::MAX - round) }
}

pub(crate) fn membership() -> Membership {
    Membership { index: 30, nodes: vec![node(31), node(32)] }
}

/// All samples, each labelled with its group and its position in the group.
pub(crate) fn all() -> Vec<(String, Message)> {
    let log =
        |body| Message::Log { partition: PARTITION, message: paxos::PaxosMessage { membership: 40, body } };
    let decided = |command| {
        let entry = Entry { created_by: ballot(41), command: paxos::EntryPayload::Apply(command) };
        log(PaxosBody::Decided { after: 42, entries: vec![Arc::new(entry)].into(), chosen: 43 })
    };
    let request = |work| Message::Attempt {
        partition: PARTITION,
        operation: 44,
        attempt: 45,
        waits_for_locks: true,
        promise_count: 46,
        op: work,
    };
    let response = |outcome| Message::AttemptReply { operation: 47, attempt: 48, result: outcome };
    let groups: [(&str, Vec<Message>); 12] = [
        ("membership", membership_messages()),
        ("gossip", gossip().into_iter().map(Message::Gossip).collect()),
        ("chord", chord().into_iter().map(Message::Chord).collect()),
        ("paxos", paxos_bodies().into_iter().map(log).collect()),
        ("replication", replication_messages()),
        ("command", commands().into_iter().map(decided).collect()),
        ("request", requests().into_iter().map(request).collect()),
        (
            "action",
            actions().into_iter().map(|action| request(PartitionOp::Execute(SESSION_SEQ, action))).collect(),
        ),
        ("response", responses().into_iter().map(response).collect()),
        ("result", results().into_iter().map(|answer| response(AttemptResult::Applied(answer))).collect()),
        (
            "query-result",
            query_results().map(|result| response(AttemptResult::Queried(Box::new(result)))).collect(),
        ),
        ("admin", admin_messages()),
    ];
    let labelled = |(group, messages): (&'static str, Vec<Message>)| {
        let labels = (0..).map(move |at| format!("{group}-{at}"));
        labels.filter(|label| !crate::RETIRED.contains(&("message", label))).zip(messages)
    };
    groups.into_iter().flat_map(labelled).collect()
}

pub(crate) fn member(state: MemberState) -> MemberInfo {
    MemberInfo {
        node: node(1),
        client_addr: (state == MemberState::Alive).then_some(node(2).addr),
        incarnation: 3,
        state,
        position: u128::MAX - 4,
        replicas: 5,
        keys: 6,
        bytes: 7,
        is_full: true,
        scheduling_delay_ms: 800,
        packet_bytes_max: 1448,
        profile: None,
        load: Load::default(),
        health: None,
        leadership: None,
        layout: None,
    }
}

fn members() -> Vec<MemberInfo> {
    [MemberState::Alive, MemberState::Leaving, MemberState::Left, MemberState::Dead].map(member).to_vec()
}

/// The messages that version 3 adds, with their labels.
pub(crate) fn version_3() -> Vec<(String, Message)> {
    // Each flag is set in one sample, so that swapping two of them changes the bytes.
    let greeting = |flag| {
        Message::Greeting(Box::new(Greeting {
            info: member(MemberState::Alive),
            version: "1.2.3".to_owned(),
            feature_level: Level::from_number(8),
            feature_level_max: Level::from_number(9),
            mark: BootMark { boot: 10, token: 11, batch: 12 },
            willingness: if flag == 0 { Willingness::Stopping } else { Willingness::Willing },
            retired: vec![NodeId(13), NodeId(14)],
            revision: 15,
            is_verified: flag == 1,
            echo: 16,
            acked_revision: 17,
            remembered: (flag > 0).then_some(BootMark { boot: 18, token: 19, batch: 20 }),
            wants_reply: flag == 2,
        }))
    };
    let zone = Zone::try_from("rack-1".to_owned()).ok();
    let profile = Profile { zone, process: NodeId(21), memory_bytes_max: 22 };
    let load = Load { data_bytes: 23, data_bytes_max: 24, leader_load: 25 };
    let info = MemberInfo { profile: Some(profile.into()), load, ..member(MemberState::Alive) };
    let (partition, balance) = (PARTITION, |message| Message::Balance(Box::new(message)));
    let overrides = vec![PlacementOverride { partition, index: 26, members: vec![NodeId(27), NodeId(28)] }];
    let samples = [
        ("join-with-profile", Message::Join { info: info.clone(), replication_factor: None, has_ring: true }),
        ("gossip-with-profile", Message::Gossip(Gossip::Table { members: vec![info], has_data: true })),
        (
            "offer-replica",
            balance(BalanceMessage::OfferReplica { partition, leader: node(1), bytes: 2, used_per_mille: 3 }),
        ),
        ("move-replica", balance(BalanceMessage::MoveReplica { partition, from: NodeId(4) })),
        ("offer-leadership", balance(BalanceMessage::OfferLeadership { partition, rate: 5, leader_load: 6 })),
        ("move-leadership", balance(BalanceMessage::MoveLeadership { partition })),
        ("overrides", balance(BalanceMessage::Overrides(overrides))),
        ("greeting-avoids-leading", greeting(0)),
        ("greeting-verified", greeting(1)),
        ("greeting-wants-reply", greeting(2)),
    ];
    samples.map(|(label, message)| (label.to_owned(), message)).to_vec()
}

/// The command that overrides a placement, and the snapshot that results from it.
pub(crate) fn placement_override() -> Vec<(String, Message)> {
    let command = Command::OverridePlacement { members: vec![NodeId(1), NodeId(2)] };
    let mut records = store::Records::default();
    records.apply(1, &command);
    records.begin_snapshot(3);
    let chunk = records.next_chunk(3, usize::MAX).expect("a chunk");
    let entry = Entry { created_by: Ballot::default(), command: paxos::EntryPayload::Apply(command) };
    let body = PaxosBody::Decided { after: 0, entries: vec![Arc::new(entry)].into(), chosen: 1 };
    let samples = [
        (
            "command",
            Message::Log { partition: PARTITION, message: paxos::PaxosMessage { membership: 0, body } },
        ),
        ("snapshot", Message::SnapshotChunk { partition: PARTITION, transfer: 3, chunk, snapshot: None }),
    ];
    samples.map(|(label, message)| (label.to_owned(), message)).to_vec()
}

fn membership_messages() -> Vec<Message> {
    let info = || RingInfo {
        ring: RingId(2),
        replaced: vec![RingId(3), RingId(4)],
        replication_factor: 5,
        partitions: 1024,
        has_data: true,
    };
    vec![
        Message::Join { info: member(MemberState::Alive), replication_factor: Some(3), has_ring: false },
        Message::JoinDenied(JoinRefusal::NotReady),
        Message::JoinDenied(JoinRefusal::FormerRing),
        Message::JoinDenied(JoinRefusal::ReplicationFactor { ring: 7 }),
        Message::JoinDenied(JoinRefusal::IdTaken),
        Message::RejoinProbe { info: info(), members: 6 },
        Message::RejoinDenied(info()),
        Message::Dissolve { ring: RingId(1), other: RingId(2), at: node(4).addr },
        Message::IdentityProbe { nonce: 1 },
        Message::IdentityReply { nonce: 2 },
    ]
}

fn gossip() -> Vec<Gossip> {
    vec![
        Gossip::Ping { probe: 2, updates: members(), has_data: true },
        Gossip::Ack { probe: 3, updates: members(), has_data: false },
        Gossip::PingRequest { probe: 4, target: node(5), updates: Vec::new() },
        Gossip::IndirectAck { probe: 6, target: NodeId(7) },
        Gossip::Digest { entries: vec![(NodeId(8), 9, MemberState::Left)], has_data: false },
        Gossip::Table { members: members(), has_data: true },
    ]
}

fn chord() -> Vec<ChordMessage> {
    let peer = |id: u64| Peer { node: node(id), position: u128::from(id) << 90 };
    vec![
        ChordMessage::FindSuccessor { lookup: 1, position: u128::MAX },
        ChordMessage::Found { lookup: 2, predecessor: Some(peer(3)), successors: vec![peer(4), peer(5)] },
        ChordMessage::Closer { lookup: 6, peers: vec![peer(7)] },
        ChordMessage::GetNeighbours { query: 8, position: Some(9) },
        ChordMessage::Neighbours { query: 10, predecessor: None, successors: vec![peer(11)] },
        ChordMessage::Introduce { peer: peer(12) },
        ChordMessage::Leave { neighbours: vec![peer(13), peer(14)] },
    ]
}

fn paxos_bodies() -> Vec<PaxosBody<Command>> {
    let entry = |command| Arc::new(Entry { created_by: ballot(1), command });
    let entries = || {
        vec![
            entry(paxos::EntryPayload::NewLeader),
            entry(paxos::EntryPayload::Reconfigure(vec![node(2), node(3)])),
        ]
    };
    vec![
        PaxosBody::Prepare { ballot: ballot(4), chosen: 5 },
        PaxosBody::Promise {
            ballot: ballot(4),
            chosen: 5,
            after: 6,
            entries: vec![(ballot(7), entry(paxos::EntryPayload::NewLeader))],
        },
        PaxosBody::Nack { ballot: ballot(4), promised: ballot(5) },
        PaxosBody::Accept {
            ballot: ballot(4),
            after: 5,
            entries: entries().into(),
            chosen: 6,
            chosen_by_all: 7,
            check_id: 8,
        },
        PaxosBody::Accepted {
            ballot: ballot(4),
            up_to: 5,
            chosen: 6,
            has_gap: true,
            promise_count: 7,
            check_id: 8,
        },
        PaxosBody::CatchUpRequest { chosen: 4 },
        PaxosBody::Decided { after: 4, entries: entries().into(), chosen: 5 },
        PaxosBody::CatchUpHint { chosen: 4, truncated: 5 },
        PaxosBody::Removed { members: membership() },
        PaxosBody::TransferLeadership,
    ]
}

/// Snapshot chunks have private fields, so the `log` module produces them.
fn replication_messages() -> Vec<Message> {
    vec![
        Message::LeadershipCheck { check_id: 1 },
        Message::LeadershipCheckReply { check_id: 2, promise_count: 3 },
        Message::LeaderHint { partitions: vec![PartitionId(4), PARTITION] },
        Message::SnapshotRequest { partition: PARTITION },
        Message::SnapshotAck { partition: PARTITION, transfer: 5, chunks: 6, installed_at: Some(7) },
    ]
}

fn admin_messages() -> Vec<Message> {
    let inspected = |state| Message::InspectReply { inspection: 2, state };
    let holding =
        ReplicaSummary { partition: PARTITION, members: membership(), recency: (ballot(12), 13), keys: 14 };
    vec![
        Message::Inspect { inspection: 2, key: key("k") },
        inspected(ReplicaKeyState::NoResponse),
        inspected(ReplicaKeyState::NotMember),
        inspected(ReplicaKeyState::Absent),
        inspected(ReplicaKeyState::Record { version: 3, applied: 4 }),
        Message::ListCollections { listing: 5 },
        Message::RecoverySurvey { survey: 11 },
        Message::RecoverySurveyReply { survey: 11, summaries: vec![holding], is_last: false },
        Message::ForceRecovery { partition: PARTITION, lost_membership: 15, start_index: 1 << 52 },
    ]
}

fn commands() -> Vec<Command> {
    vec![
        Command::OpenSession { gateway: NodeId(1), nonce: 2 },
        Command::CloseSession { session: 3 },
        Command::Execute { seq: SESSION_SEQ, action: Action::Resolve { op: OP } },
        Command::FinishTx { tx: TX, commits: true },
        Command::ForgetDecision { tx: TX },
        Command::ForgetCommits { up_to: 4 },
        Command::Expire { keys: vec![(key("k"), 5)] },
        Command::ExpireLease { collection: key("c"), lease: LEASE, granted: 6 },
        Command::Compact { collection: key("c"), first: 7 },
    ]
}

fn requests() -> Vec<PartitionOp> {
    let query = |query| PartitionOp::Query(key("c"), query);
    vec![
        PartitionOp::Read(key("a key that is too long to be stored inline")),
        PartitionOp::TxStatus(TX),
        query(Query::Page(range(OrderBy::Key, Projection::All), PageBudget { keys_max: 1, bytes_max: 2 })),
        query(Query::Changes { after: 3, include_previous: true }),
        query(Query::Leases),
        query(Query::Lease(LEASE)),
        query(Query::Renew(vec![LEASE, LeaseId(4)])),
        PartitionOp::ReadIndex,
        PartitionOp::OpenSession(5),
        PartitionOp::FinishTx(TX, true),
    ]
}

/// One value that contains every type.
fn every_type() -> Value {
    let object = [("a".to_owned(), Data::Null), ("b".to_owned(), Data::List(Vec::new()))];
    Value::encode(&Data::List(vec![
        Data::Bool(false),
        Data::Bool(true),
        Data::Int(0.into()),
        Data::Int((-300).into()),
        Data::Int(u128::MAX.into()),
        Data::Double(-1.5),
        Data::String("grüße".to_owned()),
        Data::Bytes(vec![0, 255]),
        Data::Object(object.into()),
    ]))
}

fn actions() -> Vec<Action> {
    let change = |change| Action::Change { key: key("k"), change, value_bytes_max: 1 << 23 };
    let edit = |edit| Action::Edit { collection: key("c"), edit };
    let keys = || {
        vec![
            (key("a"), ObservedState::Absent(7), Intent::Put(Value::int(8))),
            (key("b"), ObservedState::Version(9), Intent::Keep),
            (key("c"), ObservedState::Any, Intent::Delete),
        ]
    };
    vec![
        change(Change::Put { value: every_type(), condition: Condition::Always }),
        change(Change::PutFor { value: Value::int(1), condition: Condition::Absent, ttl_ms: 2 }),
        change(Change::Delete { condition: Condition::Version(3) }),
        change(Change::TestAndSet { old: Value::int(4), new: Value::int(5) }),
        change(Change::AddOnNumber { by: Value::int(6) }),
        change(Change::AddDelOnList { add: every_type(), remove: Value::encode(&Data::List(Vec::new())) }),
        edit(CollectionEdit::Txn(txn())),
        edit(CollectionEdit::Grant { lease: LEASE, ttl_s: 10 }),
        edit(CollectionEdit::Revoke { lease: LEASE }),
        edit(CollectionEdit::Compact { revision: 11 }),
        Action::Commit { keys: keys(), op: Some(OP) },
        Action::Lock { tx: TX, keys: keys() },
        Action::Decide { participants: vec![PartitionId(12), PARTITION], op: None },
        Action::Abort { tx: TX },
        Action::Resolve { op: OP },
    ]
}

fn span(until: RangeEnd) -> KeyRange {
    KeyRange { from: key("from"), until }
}

fn range(by: OrderBy, shows: Projection) -> RangeQuery {
    RangeQuery {
        span: span(RangeEnd::Before(key("until"))),
        revision: 11,
        limit: 12,
        order: RangeOrder { by, is_descending: true },
        projection: shows,
        create_revision: (13, 14),
        mod_revision: (15, 16),
    }
}

fn txn() -> Txn {
    let compare = |relation, target| Compare { span: span(RangeEnd::SingleKey), relation, target };
    let put = Put { key: key("k"), value: Some(Value::int(6)), lease: Some(LEASE), include_previous: false };
    let delete = Op::Delete { span: span(RangeEnd::Unbounded), include_previous: true };
    Txn {
        compares: vec![
            compare(Relation::Equal, CompareOperand::Value(Value::int(1))),
            compare(Relation::NotEqual, CompareOperand::Version(2)),
            compare(Relation::Greater, CompareOperand::CreateRevision(-3)),
            compare(Relation::Less, CompareOperand::ModRevision(4)),
            compare(Relation::Equal, CompareOperand::Lease(5)),
        ],
        success: vec![
            Op::Put(put),
            Op::Txn(Box::new(Txn { compares: Vec::new(), success: vec![delete], failure: Vec::new() })),
        ],
        failure: vec![
            Op::Range(range(OrderBy::Version, Projection::All)),
            Op::Range(range(OrderBy::CreateRevision, Projection::Keys)),
            Op::Range(range(OrderBy::ModRevision, Projection::Count)),
            Op::Range(range(OrderBy::Value, Projection::Keys)),
        ],
    }
}

fn responses() -> Vec<AttemptResult> {
    vec![
        AttemptResult::Read { version: 2, value: Some(Value::int(3)) },
        AttemptResult::TxStatus(TxStatus::Committed),
        AttemptResult::TxStatus(TxStatus::Aborted),
        AttemptResult::TxStatus(TxStatus::Pending),
        AttemptResult::ReadIndex(4),
        AttemptResult::Rejected(Rejection::NotLeader(Some(node(6)))),
        AttemptResult::Rejected(Rejection::Full),
        AttemptResult::Rejected(Rejection::Busy),
        AttemptResult::Rejected(Rejection::Locked),
        AttemptResult::LeadershipLost,
    ]
}

fn item(name: &str) -> CollectionItem {
    CollectionItem {
        key: key(name),
        value: Some(Value::int(51)),
        create_revision: 52,
        mod_revision: 53,
        version: 54,
        lease: LEASE,
    }
}

fn results() -> Vec<CommandResult> {
    let refused = |refusal| CommandResult::Refused { refusal, version: 2, value: None };
    let results = vec![
        TxnOpResult::Range(RangeResult { items: vec![item("a")], count: 6, has_more: true, revision: 7 }),
        TxnOpResult::Put { previous: Some(item("b")) },
        TxnOpResult::Deleted { count: 8, previous: vec![item("c")] },
        TxnOpResult::Txn(TxnResult { succeeded: false, results: vec![TxnOpResult::Put { previous: None }] }),
    ];
    let mut answers = vec![
        CommandResult::Done { version: 2, value: Some(Value::int(3)) },
        refused(ChangeRefusal::NotFound),
        refused(ChangeRefusal::Exists),
        refused(ChangeRefusal::VersionDiffers),
        refused(ChangeRefusal::ValueDiffers),
        refused(ChangeRefusal::TooLarge { size_bytes: 4, limit_bytes: 5 }),
        refused(ChangeRefusal::Locked),
        CommandResult::Edited(Box::new(Ok(EditResult {
            revision: 9,
            txn: Some(TxnResult { succeeded: true, results }),
        }))),
        CommandResult::Edited(Box::new(Err(StoreError::LeaseNotFound))),
        CommandResult::Conflict(vec![key("a"), key("b")]),
        CommandResult::Locked(TX),
        CommandResult::Aborted,
        CommandResult::Committed,
        CommandResult::Closed,
    ];
    // Type names travel as numbers.
    let type_names = [
        ("null", "bool"),
        ("integer", "double"),
        ("string", "bytes"),
        ("object", "list"),
        ("unknown", "integer or double"),
    ];
    answers.extend(type_names.map(|(found, needed)| refused(ChangeRefusal::WrongType { found, needed })));
    answers
}

fn query_results() -> impl Iterator<Item = Result<QueryResult, StoreError>> {
    let revision = RevisionEvents {
        revision: 6,
        events: vec![KeyEvent { current: item("a"), previous: Some(item("b")) }],
    };
    let views = [
        QueryData::Page(RangePage {
            items: vec![item("a")],
            count: 2,
            matches: 3,
            next: Some(key("b")),
            revision: 4,
        }),
        QueryData::Changes { revisions: vec![revision], up_to: 7 },
        QueryData::Leases(vec![LEASE]),
        QueryData::Lease(Some(LeaseView { ttl_s: 8, remaining_ms: 9, keys: vec![key("a")] })),
        QueryData::Renewed(vec![(LEASE, Some(10)), (LeaseId(11), None)]),
    ];
    let faults = [
        StoreError::Compacted(12),
        StoreError::FutureRevision(13),
        StoreError::LeaseNotFound,
        StoreError::LeaseExists,
        StoreError::KeyNotFound,
        StoreError::TooLarge,
    ];
    views.into_iter().map(|view| Ok(QueryResult { revision: 14, data: view })).chain(faults.map(Err))
}
