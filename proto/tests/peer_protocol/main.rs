//! Pins the peer protocol: the files of versions 2 to 9 together are version 9, and that of version 10 has
//! what it adds.
//!
//! `postcard` encodes variants and fields by position, so reordering or adding one silently breaks a ring of
//! mixed versions. `version-N.txt` holds the bytes of each sample. A released file is never regenerated: a
//! failure here means that the change needs a new protocol version. Renaming Rust items does not affect the
//! bytes.

mod backup;
mod checked_reads;
mod clock_versions;
mod expiry_and_undo;
mod history;
mod history_polls;
mod layouts;
mod lease_summaries;
mod limits;
mod log;
mod patch;
mod released;
mod samples;
mod shared_logs;
mod stale;
mod standby;
mod sweep;
mod update;
mod version_4;
mod version_5;
mod version_6;
mod version_7;
mod version_8;
mod whole_transactions;
mod witnesses;

use bytes::{Bytes, BytesMut};
use core::num::NonZeroU64;
use messages::compat::Protocol;
use messages::{Message, Trace};
use proto::peer::{
    HandshakeRejection, Hello, Welcome, decode_frame, put_padding, put_ring, put_traced_message,
};
use ring::{NodeId, Partitions, RingId, Space};
use std::collections::BTreeMap;

const RING: Option<RingId> = Some(RingId(0x0102_0304_0506_0708));

/// The golden frames of retired variants, by section and label.
const RETIRED: [(&str, &str); 5] = [
    ("message", "membership-1"),
    ("message", "admin-6"),
    ("message-3", "join-accepted-at-level"),
    ("message-3", "upgrade-not-finished"),
    ("message-6", "txn-read"),
];

/// The golden byte strings whose label starts with `section/`, by the rest of the label.
fn golden(section: &str) -> BTreeMap<&'static str, Bytes> {
    let files = [
        include_str!("version-2.txt"),
        include_str!("version-3.txt"),
        include_str!("version-4.txt"),
        include_str!("version-5.txt"),
        include_str!("version-6.txt"),
        include_str!("version-7.txt"),
        include_str!("version-8.txt"),
        include_str!("version-9.txt"),
        include_str!("version-10.txt"),
    ];
    let lines = files.into_iter().flat_map(str::lines).filter_map(|line| {
        let (label, hex) = line.strip_prefix(section)?.strip_prefix('/')?.split_once(' ')?;
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
        Some((label, (0..hex.len()).step_by(2).map(byte).collect()))
    });
    lines.collect()
}

/// Checks that `encoded` has exactly the labels and bytes of a section of the golden file.
fn assert_golden(section: &str, encoded: impl IntoIterator<Item = (String, Vec<u8>)>) {
    let mut golden = golden(section);
    golden.retain(|label, _| !RETIRED.contains(&(section, label)));
    let mut differences = Vec::new();
    for (label, bytes) in encoded {
        if golden.remove(label.as_str()).is_none_or(|expected| expected != bytes) {
            let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
            differences.push(format!("{section}/{label} {hex}"));
        }
    }
    assert!(differences.is_empty(), "these differ from their golden bytes:\n{}", differences.join("\n"));
    assert!(golden.is_empty(), "these have lost their sample: {:?}", golden.keys());
}

/// Checks both directions: each message encodes to its golden frame, and that frame decodes to the message.
fn assert_frames(section: &str, samples: &[(String, Message)]) {
    let frame = |message| {
        let mut frame = BytesMut::new();
        put_ring(&mut frame, RING);
        put_traced_message(&mut frame, message, None);
        frame.to_vec()
    };
    assert_golden(section, samples.iter().map(|(label, message)| (label.clone(), frame(message))));
    let golden = golden(section);
    for (label, message) in samples {
        let decoded = decode_frame(golden[label.as_str()].clone()).expect("a frame");
        assert_eq!((decoded.ring, decoded.messages), (RING, vec![message.clone()]), "{label}");
    }
}

#[test]
fn the_messages_of_the_previous_release_keep_their_bytes_and_are_sent_to_it() {
    for (section, samples) in [
        ("message", samples::all()),
        ("message-3", samples::version_3()),
        ("stale", stale::all()),
        ("message-4", version_4::all()),
        ("message-5", version_5::all()),
        ("message-6", version_6::all()),
        ("message-7", version_7::all()),
        ("message-8", version_8::all()),
    ] {
        assert_frames(section, &samples);
        for (label, message) in samples {
            assert!(Protocol::OLDEST.carries(&message), "{section}/{label}");
        }
    }
}

#[test]
fn the_name_of_an_older_ring_keeps_its_bytes_and_is_not_sent_to_the_previous_release() {
    let (options, member) = (messages::options::Options(()), samples::node(4));
    let message = Message::OlderRing { options, ring: RingId(1), member, first_version: 2 };
    assert!(!Protocol::V9.carries(&message));
    assert_frames("yielding", &[("older-ring".to_owned(), message)]);
}

#[test]
fn scans_keep_their_bytes_and_are_not_sent_to_the_previous_release() {
    let samples = sweep::scans();
    for (label, message) in &samples {
        assert!(!Protocol::V9.carries(message), "{label}");
    }
    assert_frames("scans", &samples);
}

#[test]
fn the_messages_of_shared_logs_keep_their_bytes_and_are_not_sent_to_the_previous_release() {
    let samples = shared_logs::all();
    assert!(samples.iter().all(|(_, message)| !Protocol::V9.carries(message)));
    assert_frames("shared-log", &samples);
}

#[test]
fn the_messages_of_whole_transactions_keep_their_bytes_and_are_not_sent_to_the_previous_release() {
    let samples = whole_transactions::all();
    assert!(samples.iter().all(|(_, message)| !Protocol::V9.carries(message)));
    assert_frames("whole-transactions", &samples);
}

#[test]
fn a_retired_variant_is_not_taken_for_another_message() {
    for (section, label) in RETIRED {
        let decoded = decode_frame(golden(section)[label].clone()).expect("a frame");
        assert_eq!((decoded.messages, decoded.unknown), (Vec::new(), 1), "{section}/{label}");
    }
}

/// These commands and snapshots are also stored in data directories.
#[test]
fn a_restore_and_a_backup_keep_their_bytes() {
    assert_frames("backup", &backup::all());
}

#[test]
fn patches_keep_their_bytes_and_their_effect() {
    assert_frames("patch", &patch::all());
}

#[test]
fn updates_in_a_collection_keep_their_bytes_and_their_effect() {
    assert_frames("update", &update::all());
}

#[test]
fn a_placement_override_keeps_its_bytes() {
    assert_frames("override", &samples::placement_override());
}

/// Old and new replicas apply the same log, so the effect of a command is part of the protocol.
#[test]
fn a_log_yields_the_same_responses_and_snapshot() {
    assert_frames("apply", &log::responses_and_snapshot());
}

#[test]
fn traces_and_padding_keep_their_bytes() {
    let (message, trace) = (Message::IdentityProbe { nonce: 1 }, Trace { id: [2, 3], span: NonZeroU64::MAX });
    let mut frame = BytesMut::new();
    put_ring(&mut frame, None);
    put_padding(&mut frame, 4);
    put_traced_message(&mut frame, &message, Some(trace));
    assert_golden("frame", [("padded-and-traced".to_owned(), frame.to_vec())]);
    let decoded = decode_frame(frame.freeze()).expect("a frame");
    assert_eq!((decoded.ring, decoded.messages, decoded.traces), (None, vec![message], vec![(0, trace)]));
}

#[test]
fn the_handshake_keeps_its_bytes() {
    let hello = Hello {
        protocol: (1, 2),
        ring: RING,
        sender: samples::node(3),
        expected: NodeId(4),
        packet_bytes: 1448,
    };
    assert_eq!(Hello::decode(hello.encode().into()), Ok(hello));
    let mut encoded = vec![("magic".to_owned(), Hello::MAGIC.to_vec()), ("hello".to_owned(), hello.encode())];
    for (label, answer) in [
        ("accepted", Ok(2)),
        ("refused-version", Err(HandshakeRejection::Version)),
        ("refused-wrong-node", Err(HandshakeRejection::WrongNode)),
        ("refused-malformed", Err(HandshakeRejection::Malformed)),
        ("refused-busy", Err(HandshakeRejection::Busy)),
    ] {
        let welcome = Welcome { protocol: (1, 2), ring: RING, sender: samples::node(4), result: answer };
        // The sample accepts a protocol that this release does not speak.
        let result = answer.and(Err(HandshakeRejection::Version));
        assert_eq!(Welcome::decode(welcome.encode().into()), Ok(Welcome { result, ..welcome }));
        encoded.push((label.to_owned(), welcome.encode()));
    }
    assert_golden("handshake", encoded);
}

#[test]
fn keys_keep_their_partitions() {
    let placement = |replication_factor: u8| {
        let space = Space::new(replication_factor).expect("a supported replication factor");
        let partitions = Partitions::new(space, 1024).expect("a supported partition count");
        let ids = ["", "a", "etcd", "services", "grüße"].map(|key| partitions.locate(key.as_bytes()).0);
        (format!("r{replication_factor}"), ids.iter().flat_map(|id| id.0.to_be_bytes()).collect())
    };
    assert_golden("placement", [1, 3, 4, 5, 7].map(placement));
}
