//! Samples of the messages that version 7 adds to the comparison of replicas.

use messages::Message;
use messages::verify::{
    ComparedReplica, DifferenceReport, DifferingItem, DiskCheck, Divergence, Provenance, StateSlice, Verdict,
    VerifyMessage,
};
use ring::{NodeId, NodeRef, PartitionId};
use store::digest::Listing;
use store::{DigestCursor, ItemState, Key, Value};

pub(crate) fn all() -> Vec<(&'static str, Message)> {
    let (partition, round) = (PartitionId(1), 2);
    let node = NodeRef { id: NodeId(4), addr: ([10, 0, 0, 5], 6).into() };
    let name = DigestCursor { section: 5, collection: Key::new(b"c"), key: Key::new(b"k"), id: [6, 7, 8] };
    let state = ItemState { hash: 9, first_field: 10, value_bytes: 11, value: Some(Value::int(12)) };
    let provenances = [Provenance::Independent, Provenance::CopyOf(NodeId(3)), Provenance::Unknown];
    let dependent = provenances.map(|provenance| (partition, provenance)).into();
    let slice = StateSlice { partition, index: 4, from: None };
    let listing = Listing { items: vec![(name.clone(), state.clone())], next: Some(Box::new(name.clone())) };
    let report = DifferenceReport {
        partition,
        groups: vec![vec![ComparedReplica { node, provenance: Provenance::Unknown, is_discarded: true }]],
        items: vec![DifferingItem { name, states: vec![None, Some(state)] }],
        is_complete: false,
    };
    let divergence = Divergence { partition, round, majority: vec![NodeId(3)], minority: vec![node] };
    let disk = |state| VerifyMessage::DiskProgress { survey: 2, state };
    let samples = [
        (
            "verify-witnessed-hashes",
            VerifyMessage::WitnessedHashes { round, hashes: vec![Some(3)], dependent },
        ),
        ("verify-confirmed", VerifyMessage::Confirmed(vec![(partition, round)])),
        ("verify-list", VerifyMessage::List { round, bytes_max: 3, slice }),
        ("verify-listed", VerifyMessage::Listed { round, listing: Some(listing) }),
        ("verify-report", VerifyMessage::Report(report)),
        (
            "verify-verdict",
            VerifyMessage::Verdict(Verdict { divergence, blamed: vec![node], is_chosen: true }),
        ),
        ("verify-keep", VerifyMessage::Keep { partition, node: node.id }),
        ("verify-disk-pending", disk(DiskCheck::Pending)),
        ("verify-disk-intact", disk(DiskCheck::Intact)),
        ("verify-disk-damaged", disk(DiskCheck::Damaged)),
        ("verify-disk-unchecked", disk(DiskCheck::Unchecked)),
        ("verify-disk-unsupported", disk(DiskCheck::Unsupported)),
    ];
    samples.into_iter().map(|(label, message)| (label, message.into())).collect()
}
