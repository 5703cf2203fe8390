//! Records are decoded as they were encoded, and no bytes make the decoder panic or allocate without bound.

use crate::samples::{chunk_record, every_record, node_record, put};
use messages::greeting::BootMark;
use messages::storage::WalRecord;
use paxos::{Ballot, Entry, EntryPayload, LogSnapshot, LogUpdate, Membership};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use ring::{NodeId, NodeRef, PartitionId, Profile, Zone};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use storage::codec::{decode, encode};
use store::collection::Txn;
use store::{Action, CollectionEdit, Command, Key, SessionSeq};

/// Ballots are often equal, since the encoding omits repeated ones.
fn ballot() -> impl Strategy<Value = Ballot> {
    let parts = prop_oneof![(0..2_u64, 0..2_u64), any::<(u64, u64)>()];
    parts.prop_map(|(round, node)| Ballot { round, node: NodeId(node) })
}

fn nodes() -> impl Strategy<Value = Vec<NodeRef>> {
    let node = |(id, ip, port)| NodeRef { id: NodeId(id), addr: SocketAddr::new(ip, port) };
    vec(any::<(u64, IpAddr, u16)>().prop_map(node), 0..3)
}

fn update() -> impl Strategy<Value = LogUpdate<Command>> {
    let payload = prop_oneof![
        Just(EntryPayload::NewLeader),
        nodes().prop_map(EntryPayload::Reconfigure),
        any::<Vec<u8>>().prop_map(|value| EntryPayload::Apply(put(SessionSeq::default(), "key", value))),
    ];
    let entry = (ballot(), payload).prop_map(|(created_by, command)| Arc::new(Entry { created_by, command }));
    (ballot(), any::<[u64; 4]>(), vec((ballot(), entry), 0..4)).prop_map(|(promised, indexes, entries)| {
        let [chosen, chosen_by_all, accepted_up_to, after] = indexes;
        LogUpdate { promised, chosen, chosen_by_all, accepted_up_to, after, entries }
    })
}

fn record() -> impl Strategy<Value = WalRecord> {
    let partition = || any::<u32>().prop_map(PartitionId);
    let snapshot = (any::<[u64; 2]>(), nodes(), ballot()).prop_map(|([index, since], nodes, led_by)| {
        LogSnapshot { index, members: Membership { index: since, nodes }, led_by }
    });
    let node = any::<([u64; 3], [bool; 3], u128)>().prop_map(|([boot, token, batch], flags, position)| {
        let mut node = node_record();
        node.boots.push(BootMark { boot, token, batch });
        (node.is_outdated, node.has_left) = (flags[0], flags[1]);
        node.ring = node.ring.filter(|_| flags[2]);
        if let Some(ring) = &mut node.ring {
            let zone = Zone::try_from("rack-1".to_owned()).ok().filter(|_| flags[0]);
            let profile = Profile { zone, process: NodeId(token), memory_bytes_max: batch };
            ring.position = position;
            ring.founder_profiles.push((ring.founders[0].1.id, profile.clone()));
            ring.members[0].profile = Some(Arc::new(profile));
        }
        WalRecord::Node(Box::new(node))
    });
    prop_oneof![
        node,
        (partition(), update()).prop_map(|(partition, update)| WalRecord::Log { partition, update }),
        any::<(u32, Vec<u8>)>().prop_map(|(partition, value)| chunk_record(partition, value)),
        (partition(), any::<u64>(), snapshot, update()).prop_map(|(partition, stream, snapshot, update)| {
            WalRecord::Checkpoint { partition, stream, snapshot, update }
        }),
        partition().prop_map(|partition| WalRecord::Remove { partition }),
        Just(WalRecord::Clear),
    ]
}

fn check_allocation(records: Vec<u8>, chunks: &[u8]) {
    // The densest input is an empty member entry: two bytes that become a struct in a growing vector.
    let bound = (4 << 20) + 256 * (records.len() + chunks.len());
    let peak = allocation_counter::measure(|| drop(decode(records.into(), chunks))).bytes_max;
    assert!(usize::try_from(peak).is_ok_and(|peak| peak <= bound), "{peak} bytes exceed {bound}");
}

proptest! {
    #[test]
    fn records_survive_a_round_trip(records in vec(record(), 0..6)) {
        let encoded = encode(&records);
        let decoded = decode(encoded.records.into(), &encoded.chunks).unwrap();
        prop_assert_eq!(decoded.records, records);
        prop_assert_eq!(decoded.damaged_chunks, []);
    }

    #[test]
    fn mutated_records_are_decoded_within_bounds(
        records in vec(record(), 1..3),
        changes in vec(any::<(Index, u8)>(), 1..6),
    ) {
        let mut encoded = encode(&records);
        for (at, byte) in changes {
            *at.get_mut(&mut encoded.records) = byte;
        }
        check_allocation(encoded.records, &encoded.chunks);
    }
}

#[test]
fn a_huge_length_at_any_offset_allocates_within_bounds() {
    let encoded = encode(&every_record());
    for at in 0..encoded.records.len() - 5 {
        let mut records = encoded.records.clone();
        records[at..at + 5].copy_from_slice(&[0xff, 0xff, 0xff, 0xff, 0x0f]);
        check_allocation(records, &encoded.chunks);
    }
}

fn delimited(content: Vec<u8>) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encode_length_delimiter(content.len(), &mut bytes).expect("a vector grows as needed");
    [bytes, content].concat()
}

fn field(tag: u8, content: Vec<u8>) -> Vec<u8> {
    [vec![tag << 3 | 2], delimited(content)].concat()
}

#[test]
fn an_endlessly_nested_transaction_is_an_error() {
    let action = Action::Edit { collection: Key::new(b"c"), edit: CollectionEdit::Txn(Txn::default()) };
    let command = EntryPayload::Apply(Command::Execute { seq: SessionSeq::default(), action });
    let mut payload = postcard::to_vec(&command).unwrap();
    let record = |payload| delimited(field(3, field(6, field(3, payload)))).into();
    assert!(decode(record(payload.clone()), &[]).is_ok());
    // The transaction's three empty lists become: no comparisons, and one operation that is a transaction.
    payload.truncate(payload.len() - 3);
    payload.extend([0, 1, 3].repeat(1 << 18));
    assert!(decode(record(payload), &[]).is_err());
}

#[test]
fn the_densest_records_allocate_within_bounds() {
    let many = |tag| field(tag, Vec::new()).repeat((1 << 16) + 1);
    check_allocation(delimited(field(2, field(6, many(8)))), &[]);
    check_allocation(delimited(field(3, many(6))), &[]);
    check_allocation(delimited(field(2, Vec::new())).repeat(1 << 16), &[]);
}

#[test]
fn decoded_records_do_not_pin_the_buffer() {
    let encoded = encode(&every_record());
    let buffer = bytes::Bytes::from(encoded.records);
    let decoded = decode(buffer.clone(), &encoded.chunks).unwrap();
    assert!(buffer.is_unique());
    assert_eq!(decoded.records, every_record());
}
