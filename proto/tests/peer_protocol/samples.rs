//! A sample of every peer message, covering every variant of every nested enum.
//!
//! Fields of the same type have different values, so that swapping two of them changes the bytes.

use messages::Message;
use messages::api::{Listed, ReplicaSight};
use messages::collections::{LeaseView, Looked, Query, Summary, View};
use messages::message::{Denial, Holding, JoinRefusal, Outcome, RingInfo, Welcome, Work};
use paxos::{Ballot, Body, Entry, Membership};
use ring::members::{Gossip, MemberInfo, MemberState};
use ring::{ChordMessage, NodeId, NodeRef, PartitionId, Peer, RingId};
use std::sync::Arc;
use store::collection::{
    Budget, By, Compare, Done, Event, Item, Op, Order, Page, Put, Range, Ranged, Relation, Revision, Shows,
    Span, Target, Txn, TxnDone, Until,
};
use store::{
    Action, Answer, Change, Command, Condition, Data, Edit, Edited, Fault, Intent, Key, LeaseId, OpId,
    Refusal, Seen, SessionId, Standing, Ticket, TxId, Value,
};

const PARTITION: PartitionId = PartitionId(1023);
const TX: TxId = TxId { partition: PartitionId(21), table: 22, number: 23 };
const OP: OpId = OpId { session: SessionId(24), seq: 25 };
const TICKET: Ticket = Ticket { table: 26, number: 27, low: 28 };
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
    let log = |body| Message::Log { partition: PARTITION, message: paxos::Message { membership: 40, body } };
    let decided = |command| {
        let entry = Entry { by: ballot(41), command: paxos::Command::Apply(command) };
        log(Body::Decided { after: 42, entries: vec![Arc::new(entry)], chosen: 43 })
    };
    let request = |work| Message::Attempt {
        partition: PARTITION,
        operation: 44,
        attempt: 45,
        waits: true,
        number: 46,
        work,
    };
    let response = |outcome| Message::Answered { operation: 47, attempt: 48, outcome };
    let groups: [(&str, Vec<Message>); 12] = [
        ("membership", membership_messages()),
        ("gossip", gossip().into_iter().map(Message::Gossip).collect()),
        ("chord", chord().into_iter().map(Message::Chord).collect()),
        ("paxos", paxos_bodies().into_iter().map(log).collect()),
        ("replication", replication_messages()),
        ("command", commands().into_iter().map(decided).collect()),
        ("request", requests().into_iter().map(request).collect()),
        ("action", actions().into_iter().map(|action| request(Work::Do(TICKET, action))).collect()),
        ("response", responses().into_iter().map(response).collect()),
        ("result", results().into_iter().map(|answer| response(Outcome::Applied(answer))).collect()),
        ("query-result", query_results().map(|result| response(Outcome::Looked(Box::new(result)))).collect()),
        ("admin", admin_messages()),
    ];
    let labelled = |(group, messages): (&'static str, Vec<Message>)| {
        messages.into_iter().enumerate().map(move |(at, message)| (format!("{group}-{at}"), message))
    };
    groups.into_iter().flat_map(labelled).collect()
}

fn member(state: MemberState) -> MemberInfo {
    MemberInfo {
        node: node(1),
        client_addr: (state == MemberState::Alive).then_some(node(2).addr),
        incarnation: 3,
        state,
        end: u128::MAX - 4,
        replicas: 5,
        keys: 6,
        bytes: 7,
        is_full: true,
        late_ms: 800,
        packet_bytes: 1448,
    }
}

fn members() -> Vec<MemberInfo> {
    [MemberState::Alive, MemberState::Leaving, MemberState::Left, MemberState::Dead].map(member).to_vec()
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
        Message::JoinAccepted(Welcome {
            info: info(),
            position: 1 << 100,
            members: members(),
            founders: vec![(6, node(7))],
        }),
        Message::JoinDenied(JoinRefusal::NotReady),
        Message::JoinDenied(JoinRefusal::FormerRing),
        Message::JoinDenied(JoinRefusal::ReplicationFactor { ring: 7 }),
        Message::JoinDenied(JoinRefusal::IdTaken),
        Message::Knock { info: info(), members: 6 },
        Message::KnockDenied(info()),
        Message::Dissolve { ring: RingId(1), other: RingId(2), at: node(4).addr },
        Message::WhoIsThere { nonce: 1 },
        Message::ThisIs { nonce: 2 },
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
        ChordMessage::Find { lookup: 1, position: u128::MAX },
        ChordMessage::Found { lookup: 2, predecessor: Some(peer(3)), successors: vec![peer(4), peer(5)] },
        ChordMessage::Closer { lookup: 6, peers: vec![peer(7)] },
        ChordMessage::Ask { ask: 8, position: Some(9) },
        ChordMessage::Tell { ask: 10, predecessor: None, successors: vec![peer(11)] },
        ChordMessage::Meet { peer: peer(12) },
        ChordMessage::Leave { neighbours: vec![peer(13), peer(14)] },
    ]
}

fn paxos_bodies() -> Vec<Body<Command>> {
    let entry = |command| Arc::new(Entry { by: ballot(1), command });
    let entries =
        || vec![entry(paxos::Command::Lead), entry(paxos::Command::Members(vec![node(2), node(3)]))];
    vec![
        Body::Prepare { ballot: ballot(4), chosen: 5 },
        Body::Promise {
            ballot: ballot(4),
            chosen: 5,
            after: 6,
            entries: vec![(ballot(7), entry(paxos::Command::Lead))],
        },
        Body::Refused { ballot: ballot(4), promised: ballot(5) },
        Body::Accept {
            ballot: ballot(4),
            after: 5,
            entries: entries(),
            chosen: 6,
            everywhere: 7,
            question: 8,
        },
        Body::Accepted { ballot: ballot(4), up_to: 5, chosen: 6, is_missing: true, number: 7, question: 8 },
        Body::Ask { chosen: 4 },
        Body::Decided { after: 4, entries: entries(), chosen: 5 },
        Body::Ahead { chosen: 4, cut: 5 },
        Body::Over { members: membership() },
        Body::TakeOver,
    ]
}

/// Snapshot chunks have private fields, so the `log` module produces them.
fn replication_messages() -> Vec<Message> {
    vec![
        Message::Confirm { question: 1 },
        Message::Confirmed { question: 2, number: 3 },
        Message::Leads { partitions: vec![PartitionId(4), PARTITION] },
        Message::FillMe { partition: PARTITION },
        Message::Took { partition: PARTITION, filling: 5, parts: 6, whole_at: Some(7) },
    ]
}

fn admin_messages() -> Vec<Message> {
    let inspected = |sight| Message::Inspected { inspection: 2, sight };
    let summary = Summary { name: key("c"), revision: 6, keys: 7, leases: 8, bytes: 9 };
    let holding = Holding { partition: PARTITION, members: membership(), newest: (ballot(12), 13), keys: 14 };
    vec![
        Message::Inspect { inspection: 2, key: key("k") },
        inspected(ReplicaSight::Silent),
        inspected(ReplicaSight::Refused),
        inspected(ReplicaSight::Nothing),
        inspected(ReplicaSight::Record { version: 3, applied: 4 }),
        Message::List { listing: 5 },
        Message::Listed { listing: 5, listed: Listed { collections: vec![summary], is_whole: false } },
        Message::Survey { survey: 11 },
        Message::Surveyed { survey: 11, holdings: vec![holding], is_last: false },
        Message::Salvage { partition: PARTITION, lost: 15, begin: 1 << 52 },
    ]
}

fn commands() -> Vec<Command> {
    vec![
        Command::Open { gateway: NodeId(1), nonce: 2 },
        Command::Close { table: 3 },
        Command::Do { ticket: TICKET, action: Action::Resolve { op: OP } },
        Command::End { tx: TX, commits: true },
        Command::Settled { tx: TX },
        Command::ForgetCommits { up_to: 4 },
        Command::Expire { keys: vec![(key("k"), 5)] },
        Command::EndLease { collection: key("c"), lease: LEASE, granted: 6 },
        Command::Tidy { collection: key("c"), first: 7 },
    ]
}

fn requests() -> Vec<Work> {
    let query = |query| Work::Look(key("c"), query);
    vec![
        Work::Read(key("a key that is too long to be stored inline")),
        Work::Stand(TX),
        query(Query::Page(range(By::Key, Shows::All), Budget { keys_max: 1, bytes_max: 2 })),
        query(Query::Changes { after: 3, shows_before: true }),
        query(Query::Leases),
        query(Query::Lease(LEASE)),
        query(Query::Renew(vec![LEASE, LeaseId(4)])),
        Work::Horizon,
        Work::Open(5),
        Work::End(TX, true),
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
            (key("a"), Seen::Absent(7), Intent::Put(Value::int(8))),
            (key("b"), Seen::Version(9), Intent::Keep),
            (key("c"), Seen::Any, Intent::Delete),
        ]
    };
    vec![
        change(Change::Put { value: every_type(), condition: Condition::Always }),
        change(Change::PutFor { value: Value::int(1), condition: Condition::Absent, ttl_ms: 2 }),
        change(Change::Delete { condition: Condition::Version(3) }),
        change(Change::TestAndSet { old: Value::int(4), new: Value::int(5) }),
        change(Change::AddOnNumber { by: Value::int(6) }),
        change(Change::AddDelOnList { add: every_type(), remove: Value::encode(&Data::List(Vec::new())) }),
        edit(Edit::Txn(txn())),
        edit(Edit::Grant { lease: LEASE, ttl_s: 10 }),
        edit(Edit::Revoke { lease: LEASE }),
        edit(Edit::Compact { revision: 11 }),
        Action::Commit { keys: keys(), op: Some(OP) },
        Action::Lock { tx: TX, keys: keys() },
        Action::Decide { parts: vec![PartitionId(12), PARTITION], op: None },
        Action::Abort { tx: TX },
        Action::Resolve { op: OP },
    ]
}

fn span(until: Until) -> Span {
    Span { from: key("from"), until }
}

fn range(by: By, shows: Shows) -> Range {
    Range {
        span: span(Until::Before(key("until"))),
        revision: 11,
        limit: 12,
        order: Order { by, is_descending: true },
        shows,
        created: (13, 14),
        changed: (15, 16),
    }
}

fn txn() -> Txn {
    let compare = |relation, target| Compare { span: span(Until::Itself), relation, target };
    let put = Put { key: key("k"), value: Some(Value::int(6)), lease: Some(LEASE), shows_before: false };
    let delete = Op::Delete { span: span(Until::End), shows_before: true };
    Txn {
        compares: vec![
            compare(Relation::Equal, Target::Value(Value::int(1))),
            compare(Relation::NotEqual, Target::Puts(2)),
            compare(Relation::Greater, Target::Created(-3)),
            compare(Relation::Less, Target::Changed(4)),
            compare(Relation::Equal, Target::Lease(5)),
        ],
        success: vec![
            Op::Put(put),
            Op::Txn(Box::new(Txn { compares: Vec::new(), success: vec![delete], failure: Vec::new() })),
        ],
        failure: vec![
            Op::Range(range(By::Puts, Shows::All)),
            Op::Range(range(By::Created, Shows::Keys)),
            Op::Range(range(By::Changed, Shows::Count)),
            Op::Range(range(By::Value, Shows::Keys)),
        ],
    }
}

fn responses() -> Vec<Outcome> {
    vec![
        Outcome::Read { version: 2, value: Some(Value::int(3)) },
        Outcome::Stands(Standing::Committed),
        Outcome::Stands(Standing::Aborted),
        Outcome::Stands(Standing::Pending),
        Outcome::Horizon(4),
        Outcome::Denied(Denial::NotLeader(Some(node(6)))),
        Outcome::Denied(Denial::Full),
        Outcome::Denied(Denial::Busy),
        Outcome::Denied(Denial::Locked),
        Outcome::AskAgain,
    ]
}

fn item(name: &str) -> Item {
    Item { key: key(name), value: Some(Value::int(51)), created: 52, changed: 53, puts: 54, lease: LEASE }
}

fn results() -> Vec<Answer> {
    let refused = |refusal| Answer::Refused { refusal, version: 2, value: None };
    let results = vec![
        Done::Range(Ranged { items: vec![item("a")], count: 6, is_more: true, revision: 7 }),
        Done::Put { before: Some(item("b")) },
        Done::Deleted { count: 8, before: vec![item("c")] },
        Done::Txn(TxnDone { succeeded: false, results: vec![Done::Put { before: None }] }),
    ];
    let mut answers = vec![
        Answer::Done { version: 2, value: Some(Value::int(3)) },
        refused(Refusal::NotFound),
        refused(Refusal::Exists),
        refused(Refusal::VersionDiffers),
        refused(Refusal::ValueDiffers),
        refused(Refusal::TooLarge { size_bytes: 4, limit_bytes: 5 }),
        refused(Refusal::Locked),
        Answer::Edited(Box::new(Ok(Edited { revision: 9, txn: Some(TxnDone { succeeded: true, results }) }))),
        Answer::Edited(Box::new(Err(Fault::NoLease))),
        Answer::Conflict(vec![key("a"), key("b")]),
        Answer::Locked(TX),
        Answer::Aborted,
        Answer::Committed,
        Answer::Closed,
    ];
    // Type names travel as numbers.
    let type_names = [
        ("null", "bool"),
        ("integer", "double"),
        ("string", "bytes"),
        ("object", "list"),
        ("unknown", "integer or double"),
    ];
    answers.extend(type_names.map(|(found, needed)| refused(Refusal::WrongType { found, needed })));
    answers
}

fn query_results() -> impl Iterator<Item = Result<Looked, Fault>> {
    let revision = Revision { revision: 6, events: vec![Event { now: item("a"), before: Some(item("b")) }] };
    let views = [
        View::Page(Page { items: vec![item("a")], count: 2, matches: 3, next: Some(key("b")), revision: 4 }),
        View::Changes { revisions: vec![revision], up_to: 7 },
        View::Leases(vec![LEASE]),
        View::Lease(Some(LeaseView { ttl_s: 8, left_ms: 9, keys: vec![key("a")] })),
        View::Renewed(vec![(LEASE, Some(10)), (LeaseId(11), None)]),
    ];
    let faults = [
        Fault::Compacted(12),
        Fault::Future(13),
        Fault::NoLease,
        Fault::LeaseExists,
        Fault::NoKey,
        Fault::TooMuch,
    ];
    views.into_iter().map(|view| Ok(Looked { revision: 14, view })).chain(faults.map(Err))
}
