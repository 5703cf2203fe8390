//! The file format: round trips, golden files, and every way in which a file can be wrong.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use backup::{Block, CONTENT_BYTES_MAX, Counts, ENTRIES_MAX, FileError, Header, Reader, Summary, Writer};
use backup::{verify, verify_collection};
use proptest::prelude::*;
use sha2::{Digest, Sha256};
use std::assert_matches;
use std::io::Read;
use store::backup::BackupEntry;
use store::collection::CollectionItem;
use store::{Data, Key, LeaseId, Value};

/// Never rewrite this. A new format gets a new file.
const FORMAT_1: &[u8] = include_bytes!("data/format-1.backup");
const KEY_QUOTA: &[u8] = include_bytes!("data/format-2-key-quota.backup");
const FORMAT_2: &[u8] = include_bytes!("data/format-2.backup");
const FORMAT_3: &[u8] = include_bytes!("data/format-3.backup");
/// What `etcdctl snapshot save` wrote from a node of that release.
const ETCDCTL: &[u8] = include_bytes!("data/etcdctl-3b00043.snapshot");
/// The length of a file's magic, format and CRC.
const PREAMBLE_BYTES: usize = 16;

fn header() -> Header {
    Header {
        time_ms: 1_790_000_000_123,
        ring: 0x0123_4567_89ab_cdef,
        version_max: 900,
        release: "0.1.0".into(),
        ..Header::default()
    }
}

fn key(name: &[u8], value: Value, version: u64, ttl_ms: Option<u64>) -> BackupEntry {
    BackupEntry::Key { key: Key::new(name), value, version, ttl_ms }
}

fn item(collection: &[u8], name: &[u8], value: Value, revisions: (u64, u64, u32), lease: i64) -> BackupEntry {
    let (create_revision, mod_revision, version) = revisions;
    let (key, value, lease) = (Key::new(name), Some(value), LeaseId(lease));
    let item = CollectionItem { key, value, create_revision, mod_revision, version, lease };
    BackupEntry::Item { collection: Key::new(collection), item }
}

fn samples() -> Vec<BackupEntry> {
    let members = [
        ("a".to_owned(), Data::List(vec![Data::Bool(true), Data::Bool(false)])),
        ("b".to_owned(), Data::Null),
    ];
    vec![
        key(b"string", Value::string("grüße"), 1, None),
        key(b"bytes", Value::bytes(&[0, 255].repeat(40)), 2, Some(30_000)),
        key(b"integer", Value::int(-300), 3, None),
        key(b"double", Value::encode(&Data::Double(0.25)), 4, None),
        key(b"object", Value::encode(&Data::Object(members.into())), 905, None),
        item(b"etcd", b"\xff\0", Value::string(""), (5, 8, 3), -7),
        item(b"jobs", b"first", Value::int(1), (6, 6, 1), 0),
        BackupEntry::Lease { collection: Key::new(b"etcd"), lease: LeaseId(-7), ttl_s: 15 },
    ]
}

fn quota(collection: &[u8], quota_bytes: u64) -> BackupEntry {
    BackupEntry::Quota { collection: Key::new(collection), quota_bytes }
}

fn write(entries: &[BackupEntry]) -> Vec<u8> {
    write_as(&header(), 1, entries)
}

fn write_as(header: &Header, format: u32, entries: &[BackupEntry]) -> Vec<u8> {
    let (mut writer, mut parts) = (Writer::new(header, format), Vec::new());
    for page in entries.chunks(1000) {
        writer.write(page).unwrap();
        parts.extend(writer.take());
    }
    parts.extend(writer.finish());
    parts.concat()
}

fn check(mut file: &[u8]) -> Result<Summary, FileError> {
    verify(Reader::open(&mut file, "etcd")?)
}

/// The entries of each block, as a node gets them in a restore.
fn blocks(mut file: &[u8]) -> Vec<Vec<BackupEntry>> {
    let mut reader = Reader::open(&mut file, "etcd").unwrap();
    let blocks = std::iter::from_fn(|| reader.next_block().unwrap());
    blocks.map(|block| Block::from_bytes(block.bytes().clone()).unwrap().entries().unwrap()).collect()
}

/// A block as `docs/design/backup-format.md` describes it.
fn framed(kind: u8, stored: &[u8], stored_bytes: usize, content_bytes: usize) -> Vec<u8> {
    let length = |n: usize| u32::try_from(n).unwrap().to_le_bytes();
    let crc = crc32fast::hash(stored).to_le_bytes();
    let head = [&[kind][..], &length(stored_bytes), &length(content_bytes), &crc].concat();
    [&head[..], &crc32fast::hash(&head).to_le_bytes(), stored].concat()
}

fn block(kind: u8, content: &[u8]) -> Vec<u8> {
    let stored = lz4_flex::block::compress(content);
    framed(kind, &stored, stored.len(), content.len())
}

/// A file with valid checksums, these blocks of entries, and a trailer that counts nothing.
fn file_of(blocks: &[u8]) -> Vec<u8> {
    let start = [&FORMAT_1[..PREAMBLE_BYTES], &block(b'H', b""), blocks, &block(b'T', b"")].concat();
    [&start[..], &Sha256::digest(&start)].concat()
}

fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2], &delimited(content)[..]].concat()
}

fn delimited(content: &[u8]) -> Vec<u8> {
    let mut length = Vec::new();
    prost::encode_length_delimiter(content.len(), &mut length).unwrap();
    [&length, content].concat()
}

#[test]
fn the_golden_file_is_read_and_written() {
    assert_eq!(blocks(FORMAT_1).concat(), samples());
    let summary = check(FORMAT_1).unwrap();
    assert_eq!(summary.header, Some(header()));
    assert_eq!(summary.counts, Counts { keys: 5, collection_keys: 2, leases: 1, quotas: 0 });
    assert_eq!(
        summary.collections[&Key::new(b"etcd")],
        Counts { keys: 0, collection_keys: 1, leases: 1, quotas: 0 }
    );
    assert_eq!((summary.version_max, summary.key_bytes_max, summary.value_bytes_max), (905, 7, 81));
    assert_eq!(summary.sha256[..], Sha256::digest(FORMAT_1)[..]);
    assert_eq!(summary.fingerprint().to_be_bytes(), summary.sha256[..8]);
    assert_eq!(write(&samples()), FORMAT_1);
}

#[test]
fn the_number_of_copies_is_one_more_field_of_the_header() {
    let with_copies = Header { replicas: 5, ..header() };
    let expected = [prost::Message::encode_to_vec(&header()), vec![9 << 3, 5]].concat();
    assert_eq!(prost::Message::encode_to_vec(&with_copies), expected);
    assert_eq!(check(&write_as(&with_copies, 1, &samples())).unwrap().header, Some(with_copies));
}

#[test]
fn the_golden_file_of_format_2_is_read_and_written() {
    let header = Header { collection: Some("etcd".into()), ..header() };
    let entries = [
        item(b"etcd", b"\xff\0", Value::string(""), (5, 8, 3), -7),
        BackupEntry::Lease { collection: Key::new(b"etcd"), lease: LeaseId(-7), ttl_s: 15 },
        quota(b"etcd", 64 << 20),
    ];
    assert_eq!(blocks(FORMAT_2).concat(), entries);
    let summary = check(FORMAT_2).unwrap();
    assert_eq!((summary.header.as_ref(), summary.format), (Some(&header), Some(2)));
    assert_eq!(summary.counts, Counts { keys: 0, collection_keys: 1, leases: 1, quotas: 1 });
    let quota = store::collection::CollectionQuota { bytes: Some(64 << 20), keys: None };
    assert_eq!(summary.quotas, [(Key::new(b"etcd"), quota)].into());
    assert_eq!(write_as(&header, 2, &entries), FORMAT_2);
}

#[test]
fn the_golden_file_with_a_quota_in_keys_is_read_and_written() {
    let (collection, quota_bytes) = (Key::new(b"etcd"), Some(64 << 20));
    let entries = [BackupEntry::KeyQuota { collection, quota_keys: 50_000, quota_bytes }];
    assert_eq!(blocks(KEY_QUOTA).concat(), entries);
    let summary = check(KEY_QUOTA).unwrap();
    assert_eq!((summary.counts.quotas, summary.quotas.into_values().next()), (1, entries[0].quota()));
    assert_eq!(write_as(&summary.header.unwrap(), 2, &entries), KEY_QUOTA);
}

#[test]
fn format_1_has_no_quotas() {
    assert_eq!(check(FORMAT_1).unwrap().format, Some(1));
    let written = Writer::new(&header(), 1).write(&[quota(b"etcd", 1)]);
    assert_matches!(written, Err(FileError::QuotaUnsupported(1)));
    let with_quota = file_of(&block(b'E', &delimited(&field(4, &field(1, b"etcd")))));
    assert!(check(&with_quota).unwrap_err().to_string().contains("unknown kind"));
}

#[test]
fn one_collection_is_summarized_however_many_precede_it() {
    let others = (0..1500u32).map(|n| item(&n.to_be_bytes(), b"long key", Value::int(1), (9, 9, 1), 0));
    let same_name = key(b"jobs", Value::int(1), 7, None);
    let entries: Vec<_> = others.chain(samples()).chain([same_name, quota(b"jobs", 99)]).collect();
    let file = write_as(&header(), 2, &entries);
    assert!(!check(&file).unwrap().collections.contains_key(&Key::new(b"jobs")));
    let jobs = verify_collection(Reader::open(&mut &file[..], "").unwrap(), "jobs").unwrap();
    assert_eq!(jobs.counts, Counts { keys: 0, collection_keys: 1, leases: 0, quotas: 1 });
    assert_eq!((jobs.entry_version_max, jobs.version_max, jobs.key_bytes_max), (6, 900, 5));
}

#[test]
fn a_snapshot_that_etcdctl_saved_from_3b00043_is_read() {
    let entries = blocks(ETCDCTL).concat();
    assert_eq!(
        entries,
        [
            item(b"etcd", b"/a", Value::string("second"), (3, 4, 2), 0),
            item(b"etcd", b"/binary", Value::bytes(&[255, 0, 1]), (5, 5, 1), 0),
            item(b"etcd", b"/empty", Value::string(""), (6, 6, 1), 0),
            item(b"etcd", b"/leased", Value::string("x"), (8, 8, 1), 8_038_797_436_635_622_547)
        ]
    );
    assert_eq!(check(ETCDCTL).unwrap().header, None);
    let empty = [&[b'\n'; 512][..], &Sha256::digest([b'\n'; 512])].concat();
    assert_eq!(check(&empty).unwrap().counts.total(), 0);
}

#[test]
fn a_partial_backup_has_a_format_of_its_own() {
    let missing_partitions = Header::partition_bits([1023, 0, 9]);
    let partial = Header { missing_partitions, undecided_transactions: 2, ..header() };
    let entries = [samples(), vec![quota(b"jobs", 1 << 20)]].concat();
    assert_eq!(write_as(&partial, 3, &entries), FORMAT_3);
    assert_eq!(blocks(FORMAT_3).concat(), entries);
    let read = check(FORMAT_3).unwrap().header.unwrap();
    assert!(read == partial && read.missing().eq([0, 9, 1023]));
    for (preamble, rest) in [(FORMAT_2, FORMAT_3), (FORMAT_3, FORMAT_2)] {
        let error = check(&[&preamble[..PREAMBLE_BYTES], &rest[PREAMBLE_BYTES..]].concat()).unwrap_err();
        assert!(error.to_string().contains("do not fit the format"), "{error}");
    }
}

#[test]
fn every_truncation_and_appendix_is_named() {
    for file in [FORMAT_1, ETCDCTL] {
        // A snapshot is recognized by its first 20 bytes.
        for length in (0..file.len()).skip(if file == FORMAT_1 { 0 } else { 20 }) {
            let result = check(&file[..length]);
            assert_matches!(result, Err(FileError::Truncated(at)) if at == u64::try_from(length).unwrap());
        }
        assert_matches!(check(&[file, b"\n"].concat()), Err(FileError::Trailing(_)));
    }
}

#[test]
fn every_flipped_bit_is_found() {
    for (file, magic_bytes) in [(FORMAT_1, 8), (FORMAT_2, 8), (FORMAT_3, 8), (ETCDCTL, 20)] {
        for bit in 0..8 * file.len() {
            let mut altered = file.to_vec();
            altered[bit / 8] ^= 1 << (bit % 8);
            match check(&altered) {
                Err(FileError::Foreign) if bit / 8 < magic_bytes => {}
                Err(FileError::Damaged { .. }) => {}
                other => panic!("bit {bit}: {other:?}"),
            }
        }
    }
}

#[test]
fn swapped_blocks_are_found_by_the_sha256() {
    let entry = |name: &[u8]| block(b'E', &delimited(&field(1, &[field(1, name), field(2, &[0])].concat())));
    let (sum, mut file) =
        (file_of(&[entry(b"a"), entry(b"b")].concat()), file_of(&[entry(b"b"), entry(b"a")].concat()));
    let end = file.len() - 32;
    file[end..].copy_from_slice(&sum[end..]);
    assert!(check(&file).unwrap_err().to_string().contains("SHA-256"));
}

#[test]
fn other_files_and_newer_formats_are_named() {
    let start = [&FORMAT_1[..8], &5u32.to_le_bytes()].concat();
    let newer = [&start[..], &crc32fast::hash(&start).to_le_bytes(), b"anything"].concat();
    assert_matches!(check(&newer), Err(FileError::Newer(5)));
    assert_matches!(check(br#"{"key":"an export","value":1}"#), Err(FileError::Foreign));
    let bbolt = [&[0; 16][..], &[0xed, 0xda, 0x0c, 0xed, 2, 0, 0, 0]].concat();
    assert_matches!(check(&bbolt), Err(FileError::EtcdDatabase));
}

#[test]
fn oversized_and_deep_input_is_refused_in_little_memory() {
    let with_value = |value: &[u8]| delimited(&field(1, &field(2, value)));
    let deep = (0..1000).fold(vec![0], |inner, _| [vec![7], delimited(&inner)].concat());
    let line = [&br#"{"create_revision":"1","key":"#[..], &[b'['; 100_000], b"\n"].concat();
    for (file, expected) in [
        (file_of(&framed(b'E', b"x", 1, CONTENT_BYTES_MAX)), "too large"),
        (file_of(&framed(b'E', b"x", 1 << 31, 1)), "too large"),
        (file_of(&framed(b'E', b"x", CONTENT_BYTES_MAX, 1)), "before its checksum"),
        (file_of(&framed(b'E', &[0xff; 9], 9, 900)), "cannot be decompressed"),
        (file_of(&block(b'E', &with_value(&deep))), "too deep"),
        (file_of(&block(b'E', &with_value(&[5, 0xff]))), "a value is malformed"),
        (file_of(&block(b'E', &delimited(&[15 << 3 | 3; 100_000]))), "an entry is malformed"),
        (file_of(&block(b'E', &delimited(&field(9, b"")))), "unknown kind"),
        (file_of(&block(b'E', &with_value(&[0]).repeat(ENTRIES_MAX + 1))), "too many entries"),
        (file_of(&block(b'E', &with_value(&[0]))), "counts differ"),
        (file_of(&block(b'H', b"")), "wrong kind"),
        (line, "a line is malformed"),
    ] {
        let mut error = String::new();
        let peak = allocation_counter::measure(|| error = check(&file).unwrap_err().to_string()).bytes_max;
        assert!(error.contains(expected) && peak < 512 << 10, "{expected}: {error}, {peak} bytes");
    }
    let mut endless = br#"{"create_revision":""#.chain(std::io::repeat(b'1'));
    let error = verify(Reader::open(&mut endless, "etcd").unwrap()).unwrap_err();
    assert!(error.to_string().contains("a line is too long"), "{error}");
}

#[test]
fn blocks_and_the_memory_to_read_them_are_bounded() {
    let small = (0..20_000u32).map(|n| key(&n.to_be_bytes(), Value::int(1), 1, None));
    let medium = (0..40u8).map(|n| key(&[n], Value::bytes(&vec![n; 300 << 10]), 1, None));
    let entries: Vec<BackupEntry> = small.chain(medium).collect();
    let file = write(&entries);
    let read = blocks(&file);
    assert!(read[0].len() == ENTRIES_MAX && read[2].len() == 3 && read.concat() == entries);
    let peak = allocation_counter::measure(|| drop(check(&file).unwrap())).bytes_max;
    assert!(peak < 2 << 20, "{peak} bytes");

    let too_large = key(b"k", Value::bytes(&vec![0; CONTENT_BYTES_MAX]), 1, None);
    assert_matches!(Writer::new(&header(), 1).write(&[too_large]), Err(FileError::EntryTooLarge(_)));
}

fn any_entry() -> impl Strategy<Value = BackupEntry> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..40);
    let value = || prop_oneof![any::<i64>().prop_map(Value::int), bytes().prop_map(|b| Value::bytes(&b))];
    prop_oneof![
        (bytes(), value(), any::<u64>(), any::<Option<u64>>())
            .prop_map(|(k, v, version, ttl)| key(&k, v, version, ttl)),
        (bytes(), bytes(), value(), any::<(u64, u64, u32)>(), any::<i64>())
            .prop_map(|(c, k, v, revisions, lease)| item(&c, &k, v, revisions, lease)),
        (bytes(), 1..=i64::MAX, any::<u64>()).prop_map(|(c, id, ttl_s)| BackupEntry::Lease {
            collection: Key::new(&c),
            lease: LeaseId(id),
            ttl_s
        }),
    ]
}

proptest! {
    #[test]
    fn entries_survive_a_round_trip(entries in prop::collection::vec(any_entry(), 0..20)) {
        let file = write(&entries);
        prop_assert_eq!(check(&file).unwrap().counts.total(), u64::try_from(entries.len()).unwrap());
        prop_assert_eq!(blocks(&file).concat(), entries);
    }

    #[test]
    fn any_bytes_behind_valid_checksums_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        backup::fuzz_block(&bytes);
    }
}
