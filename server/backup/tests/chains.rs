//! Deltas and their merge: golden files, a model, and every way in which a chain can be broken.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use backup::chain::{Chain, ChainFiles, check};
use backup::{ChainEnd, ChainLinkCut, ChangeCounts, DeltaWriter, FileError, Header, Reader, Summary, Writer};
use backup::{ExpiredLeases, ExpiryTimes, TtlRule};
use bytes::{Buf, Bytes};
use errors::Diagnostic;
use proptest::prelude::*;
use ring::{Partitions, Space};
use sha2::{Digest, Sha256};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read};
use std::rc::Rc;
use store::backup::{BackupEntry, BackupPosition};
use store::collection::CollectionItem;
use store::delta::BackupChange::{self, Delete, Keep, KeepCollection, List, Put};
use store::delta::ListedScope;
use store::{Key, LeaseId, Value};

/// Never rewrite these. A new format gets new files.
const BASE: &[u8] = include_bytes!("data/format-1-base.backup");
const FORMAT_4: &[u8] = include_bytes!("data/format-4.delta");
const EXPIRING_BASE: &[u8] = include_bytes!("data/format-1-expiring.backup");
const EXPIRING_DELTA: &[u8] = include_bytes!("data/format-4-expiring.delta");
const EXPIRING_LEASE: &[u8] = include_bytes!("data/format-2-expiring-lease.backup");
const PARTITIONS: u32 = 2;

type State = BTreeMap<BackupPosition, BackupEntry>;

fn name(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn plain(key: &str) -> BackupPosition {
    BackupPosition::Key(name(key))
}

fn item(collection: &str, key: &str) -> BackupPosition {
    BackupPosition::Item(name(collection), name(key))
}

fn lease(collection: &str, id: i64) -> BackupPosition {
    BackupPosition::Lease(name(collection), LeaseId(id))
}

/// An entry whose content tells which link has put it.
fn entry(position: &BackupPosition, version: u64) -> BackupEntry {
    let value = Value::string(&format!("value {version}"));
    match position.clone() {
        BackupPosition::Key(key) => BackupEntry::Key { key, value, version, ttl_ms: None },
        BackupPosition::Item(collection, key) => {
            let (value, lease) = (Some(value), LeaseId::NONE);
            let item =
                CollectionItem { key, value, create_revision: 1, mod_revision: version, version: 1, lease };
            BackupEntry::Item { collection, item }
        }
        BackupPosition::Lease(collection, lease) => BackupEntry::Lease { collection, lease, ttl_s: version },
        BackupPosition::Quota(collection) if version > 2 => BackupEntry::KeyQuota {
            collection,
            quota_keys: version,
            quota_bytes: (version % 2 == 1).then_some(version),
        },
        BackupPosition::Quota(collection) => BackupEntry::Quota { collection, quota_bytes: version },
    }
}

fn position_of(entry: &BackupEntry) -> BackupPosition {
    match entry.clone() {
        BackupEntry::Key { key, .. } => BackupPosition::Key(key),
        BackupEntry::Item { collection, item } => BackupPosition::Item(collection, item.key),
        BackupEntry::Lease { collection, lease, .. } => BackupPosition::Lease(collection, lease),
        BackupEntry::Quota { collection, .. } | BackupEntry::KeyQuota { collection, .. } => {
            BackupPosition::Quota(collection)
        }
    }
}

fn partition_of(key: &Key) -> u32 {
    Partitions::new(Space::new(3).unwrap(), PARTITIONS).unwrap().locate(key.as_bytes()).0.0
}

/// The header of a full backup at the time of a link, in a ring with this one user.
fn header(number: u32, user: &str) -> Header {
    Header {
        time_ms: 1_790_000_000_123 + 10_000 * u64::from(number),
        ring: 0x0123_4567_89ab_cdef,
        version_max: 900 + u64::from(number),
        release: "0.8.0".into(),
        ring_records: backup::ring_records::encode([(user.as_bytes(), &b"{}"[..])].into_iter()),
        replicas: 5,
        ..Header::default()
    }
}

fn cut(number: u32) -> ChainLinkCut {
    ChainLinkCut { position: format!("cut {number}").into(), partitions: PARTITIONS, founding_replicas: 3 }
}

fn verify(mut file: &[u8]) -> Result<Summary, FileError> {
    backup::verify(Reader::open_link(&mut file)?)
}

fn base(entries: &[BackupEntry], format: u32) -> Bytes {
    let mut writer = Writer::new(&header(0, "ann").into_base(cut(0)), format);
    writer.write(entries).unwrap();
    writer.finish().concat().into()
}

/// The link after a file, as a node would write it that has only that file.
fn delta(previous: &[u8], user: &str, changes: &[BackupChange]) -> Bytes {
    let end = ChainEnd::of(&verify(previous).unwrap()).unwrap();
    let number = end.number() + 1;
    let mut writer = DeltaWriter::new(&end.next_header(header(number, user), cut(number)));
    writer.write(changes).unwrap();
    writer.finish().concat().into()
}

/// A chain in memory, which fails the test if two of its files are open at once.
#[derive(Default)]
struct Files {
    links: RefCell<Vec<Option<Bytes>>>,
    open_file: Rc<()>,
    unreachable: RefCell<Option<u32>>,
}

struct OpenFile {
    content: Cursor<Bytes>,
    _open_file: Rc<()>,
}

impl Read for OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer)
    }
}

impl ChainFiles for Files {
    fn name(&self, number: u32) -> String {
        format!("link-{number}")
    }

    fn open(&self, number: u32) -> Result<Box<dyn Read>, FileError> {
        assert_eq!(Rc::strong_count(&self.open_file), 1, "another file is still open");
        if *self.unreachable.borrow() == Some(number) {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
        let content =
            self.links.borrow()[usize::try_from(number).unwrap()].clone().ok_or(FileError::Missing)?;
        Ok(Box::new(OpenFile { content: Cursor::new(content), _open_file: Rc::clone(&self.open_file) }))
    }

    fn advice(&self, whole: Option<u32>) -> String {
        format!("use {whole:?}")
    }
}

fn chain_of(links: &[Bytes]) -> (Rc<Files>, Chain) {
    let files = Rc::new(Files::default());
    files.links.replace(links.iter().cloned().map(Some).collect());
    (Rc::clone(&files), Chain::new(files, u32::try_from(links.len() - 1).unwrap()))
}

fn merged(chain: &Chain) -> Result<Vec<u8>, Diagnostic> {
    let (mut pass, mut bytes) = (chain.read().map_err(|e| e.diagnose("the chain"))?, Vec::new());
    let Err(error) = pass.read_to_end(&mut bytes) else { return Ok(bytes) };
    assert!(pass.read(&mut [0]).is_err(), "a failed pass never ends cleanly");
    assert!(verify(&bytes).is_err(), "the bytes of a failed pass are no backup");
    Err(FileError::Io(error).diagnose("the chain"))
}

fn state_of(mut file: &[u8]) -> State {
    let total = verify(file).unwrap().counts.total();
    let mut reader = Reader::open(&mut file, "").unwrap();
    let entries = std::iter::from_fn(|| reader.next_block().unwrap()).flat_map(|b| b.entries().unwrap());
    let state: State = entries.map(|entry| (position_of(&entry), entry)).collect();
    assert_eq!(u64::try_from(state.len()).unwrap(), total, "each name occurs once");
    state
}

fn state(entries: &[(BackupPosition, u64)]) -> State {
    entries.iter().map(|(position, version)| (position.clone(), entry(position, *version))).collect()
}

/// A base and four deltas, each of which puts one key with this version. The second one changes the user.
fn five_links(version: u64) -> Vec<Bytes> {
    let mut links = vec![base(&[entry(&plain("0"), version)], 1)];
    for (key, user) in [("1", "ann"), ("2", "bob"), ("3", "bob"), ("4", "bob")] {
        links.push(delta(links.last().unwrap(), user, &[Put(entry(&plain(key), version))]));
    }
    links
}

#[track_caller]
fn assert_broken(chain: &Chain, number: u32, problem: &str) {
    let error = merged(chain).unwrap_err();
    assert!(error.message.starts_with(&format!("link-{number} {problem}")), "{error:?}");
    assert!(error.fix.ends_with(&format!("use {:?}", number.checked_sub(1))), "{error:?}");
}

/// The preamble of a valid file, and the kind and content of each block. LZ4 has many encodings of a content,
/// and the format allows all.
fn decompressed(file: &[u8]) -> Vec<Vec<u8>> {
    verify(file).unwrap();
    let (preamble, mut blocks) = file[..file.len() - Sha256::output_size()].split_at(16);
    let mut parts = vec![preamble.to_vec()];
    while let Some((head, rest)) = blocks.split_at_checked(17) {
        let length = |at: usize| usize::try_from((&head[at..]).get_u32_le()).unwrap();
        let (stored, next) = rest.split_at(length(1));
        parts.push([&head[..1], &lz4_flex::block::decompress(stored, length(5)).unwrap()].concat());
        blocks = next;
    }
    parts
}

#[test]
fn the_golden_base_and_delta_are_read_written_and_merged() {
    let names = [plain("kept"), plain("put"), plain("deleted"), plain("unlisted"), item("gone", "k")];
    let of_jobs = [item("jobs", "kept"), item("jobs", "unlisted"), lease("jobs", -7), lease("jobs", 8)];
    let entries: Vec<_> = names.iter().chain(&of_jobs).map(|position| entry(position, 1)).collect();
    let quota = BackupPosition::Quota(name("jobs"));
    let changes = [
        Keep(plain("kept")),
        Put(entry(&plain("put"), 2)),
        Delete(plain("deleted")),
        List(ListedScope::Keys(0)),
        List(ListedScope::Keys(1)),
        List(ListedScope::Collections(partition_of(&name("gone")))),
        KeepCollection(name("jobs")),
        List(ListedScope::Items(name("jobs"))),
        Keep(item("jobs", "kept")),
        List(ListedScope::Leases(name("jobs"))),
        Keep(lease("jobs", -7)),
        Put(entry(&quota, 2)),
        Delete(BackupPosition::Quota(name("other"))),
    ];
    assert_eq!(base(&entries, 1), BASE);
    assert_eq!(decompressed(&delta(BASE, "bob", &changes)), decompressed(FORMAT_4));

    let mut file = FORMAT_4;
    assert_eq!(
        Reader::open_link(&mut file).unwrap().next_block().unwrap().unwrap().changes().unwrap(),
        changes
    );
    let summary = verify(FORMAT_4).unwrap();
    assert_eq!(summary.changes, Some(ChangeCounts { puts: 2, deletes: 2, keeps: 4, lists: 5 }));
    assert_eq!((summary.format, summary.counts.keys, summary.counts.quotas), (Some(4), 1, 1));
    let link = summary.header.unwrap().link.unwrap();
    assert!(link.previous_sha256 == Sha256::digest(BASE)[..] && link.base_sha256 == link.previous_sha256);
    assert_eq!((link.number, &link.position[..]), (1, &b"cut 1"[..]));

    let file = merged(&chain_of(&[BASE.into(), FORMAT_4.into()]).1).unwrap();
    let kept = [
        (plain("kept"), 1),
        (plain("put"), 2),
        (item("jobs", "kept"), 1),
        (lease("jobs", -7), 1),
        (quota, 2),
    ];
    assert_eq!(state_of(&file), state(&kept));
    let summary = verify(&file).unwrap();
    assert_eq!((summary.header, summary.format), (Some(header(1, "bob")), Some(2)));
}

#[test]
fn a_base_is_an_ordinary_backup_with_one_more_field_in_its_header() {
    let ordinary = prost::Message::encode_to_vec(&header(0, "ann"));
    let with_link = prost::Message::encode_to_vec(&header(0, "ann").into_base(cut(0)));
    let added = with_link.strip_prefix(&ordinary[..]).unwrap();
    assert_eq!((added[0], usize::from(added[1])), (10 << 3 | 2, added.len() - 2));
    let summary = backup::verify(Reader::open(&mut &*BASE, "").unwrap()).unwrap();
    assert_eq!((summary.format, summary.changes), (Some(1), None));
    assert_eq!(merged(&chain_of(&[BASE.into()]).1).unwrap(), BASE);
    assert_eq!(ChainEnd::new(&header(0, "ann"), [0; 32]), None);
}

#[test]
fn a_lone_delta_is_refused_with_the_way_to_read_it() {
    let error = Reader::open(&mut &*FORMAT_4, "").err().unwrap().diagnose("the file");
    assert!(error.code == errors::BACKUP_DELTA && error.fix.contains("--at"), "{error:?}");
    for (preamble, rest) in [(BASE, FORMAT_4), (FORMAT_4, BASE)] {
        let error = verify(&[&preamble[..16], &rest[16..]].concat()).unwrap_err();
        assert!(error.to_string().contains("does not fit the format"), "{error}");
    }
}

#[test]
fn a_delta_holds_the_records_of_the_ring_only_if_they_have_changed() {
    let links = five_links(1);
    let users = ["ann", "ann", "bob", "bob", "bob"];
    for (number, user) in (0..).zip(users) {
        let links = &links[..=usize::try_from(number).unwrap()];
        let (last, records) = (verify(links.last().unwrap()).unwrap(), header(number, user).ring_records);
        let end = ChainEnd::of(&last).unwrap();
        assert!(end.has_ring_records(&records) && !end.has_ring_records(&header(number, "eve").ring_records));
        assert_eq!(last.header.unwrap().ring_records.is_empty(), ![0, 2].contains(&number));
        let whole = verify(&merged(&chain_of(links).1).unwrap()).unwrap().header.unwrap();
        assert_eq!(Header { link: None, ..whole }, header(number, user));
    }

    // The last user was deleted.
    let end = ChainEnd::of(&verify(BASE).unwrap()).unwrap();
    let without = Header { ring_records: Bytes::new(), ..header(1, "") };
    let last = DeltaWriter::new(&end.next_header(without.clone(), cut(1))).finish().concat();
    let file = merged(&chain_of(&[BASE.into(), last.into()]).1).unwrap();
    assert_eq!(verify(&file).unwrap().header, Some(without));
}

#[test]
fn a_missing_truncated_or_altered_link_is_named_with_the_last_whole_one() {
    let links = five_links(1);
    for (number, link) in (0..).zip(&links) {
        let with = |content: Option<Vec<u8>>| {
            let (files, chain) = chain_of(&links);
            files.links.borrow_mut()[usize::try_from(number).unwrap()] = content.map(Bytes::from);
            chain
        };
        assert_broken(&with(None), number, "is missing");
        assert_broken(&with(Some([link, &b"\n"[..]].concat())), number, "has extra bytes");
        for byte in (0..link.len()).rev().step_by(7) {
            assert_broken(&with(Some(link[..byte].to_vec())), number, "is incomplete");
            let mut altered = link.to_vec();
            altered[byte] ^= 4;
            assert_broken(
                &with(Some(altered)),
                number,
                if byte < 8 { "is not a backup" } else { "is damaged" },
            );
        }
    }
}

#[test]
fn the_oldest_of_several_broken_links_is_named() {
    let (files, chain) = chain_of(&five_links(1));
    files.links.borrow_mut()[3] = None;
    files.links.borrow_mut()[1].as_mut().unwrap().truncate(200);
    assert_broken(&chain, 1, "is incomplete");
    assert_eq!(check(&*files, 4).unwrap_err().number, 1);
    assert!(check(&*files, 0).is_ok());
}

#[test]
fn a_foreign_or_reordered_link_is_named() {
    let (links, other) = (five_links(1), five_links(2));
    for index in 0..links.len() {
        let mut mixed = links.clone();
        mixed[index] = other[index].clone();
        // Another base is whole in itself, so the error is that the first delta does not follow it.
        assert_broken(&chain_of(&mixed).1, u32::try_from(index).unwrap().max(1), "does not fit its chain");
        for later in index + 1..links.len() {
            let mut swapped = links.clone();
            swapped.swap(index, later);
            assert_broken(&chain_of(&swapped).1, u32::try_from(index).unwrap(), "does not fit its chain");
        }
    }
    let skipped = [&links[..2], &links[3..]].concat();
    assert_broken(&chain_of(&skipped).1, 2, "does not fit its chain");
    let ordinary = Writer::new(&header(0, "ann"), 1).finish().concat();
    assert_broken(&chain_of(&[ordinary.into(), links[1].clone()]).1, 0, "does not fit its chain");
}

#[test]
fn a_link_that_differs_only_in_its_changes_is_found_at_its_end() {
    let mut links = five_links(1);
    let sibling = delta(&links[2], "bob", &[Put(entry(&plain("3"), 7))]);
    assert_eq!(verify(&sibling).unwrap().header, verify(&links[3]).unwrap().header);
    links[3] = sibling;
    assert_broken(&chain_of(&links).1, 4, "does not fit its chain");
}

#[test]
fn a_chain_that_changes_between_two_passes_gives_no_other_data() {
    let links = five_links(1);
    let sibling = [&links[..4], &[delta(&links[3], "bob", &[])]].concat();
    let other_user = [&links[..4], &[delta(&links[3], "eve", &[])]].concat();
    for replacement in [five_links(2), sibling, other_user] {
        let (files, chain) = chain_of(&links);
        let first = merged(&chain).unwrap();
        files.links.borrow_mut().push(Some(delta(&links[4], "eve", &[Delete(plain("0"))])));
        assert_eq!(merged(&chain).unwrap(), first);
        files.links.replace(replacement.into_iter().map(Some).collect());
        assert!(merged(&chain).unwrap_err().cause.contains("replaced"));
    }
}

#[test]
fn an_unreachable_file_is_not_reported_as_a_broken_chain() {
    let (files, chain) = chain_of(&five_links(1));
    files.unreachable.replace(Some(1));
    let error = merged(&chain).unwrap_err();
    assert!(error.message == "link-1 cannot be read" && !error.fix.contains("use"), "{error:?}");
    files.links.borrow_mut()[3] = None;
    let error = merged(&chain).unwrap_err();
    assert!(error.message == "link-3 is missing" && error.fix.contains("repeat the command"), "{error:?}");
}

#[test]
fn a_list_must_be_of_a_partition_that_exists_and_keep_only_what_the_chain_holds() {
    let first = base(&[entry(&plain("a"), 1)], 1);
    let list = |key| [List(ListedScope::Keys(partition_of(&name(key)))), Keep(plain(key))];
    assert_broken(&chain_of(&[first.clone(), delta(&first, "ann", &list("b"))]).1, 1, "does not fit");
    let deletion = delta(&first, "ann", &[Delete(plain("a"))]);
    let kept = delta(&deletion, "ann", &list("a"));
    assert_broken(&chain_of(&[first.clone(), deletion, kept]).1, 2, "does not fit");
    let beyond = delta(&first, "ann", &[List(ListedScope::Keys(PARTITIONS))]);
    assert_broken(&chain_of(&[first, beyond]).1, 1, "is damaged");
}

#[test]
fn memory_depends_on_the_number_of_names_in_the_deltas_and_not_on_their_length() {
    const NAMES: u64 = 40_000;
    let names = || (0..NAMES).map(|n| plain(&format!("{n:0200}")));
    let first = base(&names().map(|position| entry(&position, 1)).collect::<Vec<_>>(), 1);
    let peak_bytes = |changes: &[BackupChange], deltas: usize| {
        let mut links = vec![first.clone()];
        (0..deltas).for_each(|_| links.push(delta(links.last().unwrap(), "ann", changes)));
        let (chain, mut keys) = (chain_of(&links).1, 0);
        let count = || {
            keys = backup::verify(Reader::open(&mut chain.read().unwrap(), "").unwrap()).unwrap().counts.keys
        };
        let peak = allocation_counter::measure(count).bytes_max;
        assert_eq!(keys, NAMES);
        peak
    };
    let lists = (0..PARTITIONS).map(|partition| List(ListedScope::Keys(partition)));
    let (unchanged, listed) =
        (peak_bytes(&[], 1), peak_bytes(&names().map(Keep).chain(lists).collect::<Vec<_>>(), 2));
    assert!(unchanged < 6 << 20 && listed < unchanged + 30 * NAMES, "{unchanged} and {listed} bytes");
}

fn collections() -> [Key; 3] {
    ["", "a", "b"].map(name)
}

/// All names of the model. Plain keys, collections and their keys are spelled alike, so that no two kinds may
/// be confused.
fn all_names() -> Vec<BackupPosition> {
    let of_collection = |c: Key| {
        let items = ["", "a"].map(|key| BackupPosition::Item(c.clone(), name(key)));
        let leases = [-1, 1].map(|id| BackupPosition::Lease(c.clone(), LeaseId(id)));
        items.into_iter().chain(leases).chain([BackupPosition::Quota(c.clone())]).collect::<Vec<_>>()
    };
    let keys = ["", "a", "b", "c", "aa"].map(plain);
    keys.into_iter().chain(collections().into_iter().flat_map(of_collection)).collect()
}

/// Any changes, of which [`apply`] drops those that no ring would write.
fn any_changes() -> impl Strategy<Value = Vec<BackupChange>> {
    let sometimes = |chance: f64, change: BackupChange| prop::option::weighted(chance, Just(change)).boxed();
    let of_name = all_names().into_iter().map(|position| {
        let (put, delete, keep) = (Put(entry(&position, 0)), Delete(position.clone()), Keep(position));
        prop_oneof![2 => Just(Some(put)), 1 => Just(Some(delete)), 6 => Just(Some(keep)), 1 => Just(None)]
            .boxed()
    });
    let of_partition = (0..PARTITIONS).flat_map(|p| [ListedScope::Keys(p), ListedScope::Collections(p)]);
    let of_collection =
        collections().into_iter().flat_map(|c| [ListedScope::Items(c.clone()), ListedScope::Leases(c)]);
    let lists = of_partition.chain(of_collection).map(|scope| sometimes(0.3, List(scope)));
    let kept = collections().map(|collection| sometimes(0.7, KeepCollection(collection)));
    let all: Vec<_> = of_name.chain(lists).chain(kept).collect();
    all.prop_map(|changes| changes.into_iter().flatten().collect::<Vec<_>>()).prop_shuffle()
}

/// The model applies a delta to the state before it, as the documentation of each change says.
fn apply(state: &mut State, changes: &mut Vec<BackupChange>, version: u64) {
    let lists: BTreeSet<_> =
        changes.iter().filter_map(|c| if let List(scope) = c { Some(scope.clone()) } else { None }).collect();
    state.retain(|position, entry| {
        let collection = entry.routing_key();
        matches!(position, BackupPosition::Key(_))
            || !lists.contains(&ListedScope::Collections(partition_of(collection)))
            || changes.contains(&KeepCollection(collection.clone()))
    });
    let is_listed = |position: &BackupPosition| match position {
        BackupPosition::Key(key) => lists.contains(&ListedScope::Keys(partition_of(key))),
        BackupPosition::Item(collection, _) => lists.contains(&ListedScope::Items(collection.clone())),
        BackupPosition::Lease(collection, _) => lists.contains(&ListedScope::Leases(collection.clone())),
        BackupPosition::Quota(_) => false,
    };
    changes.retain(|change| !matches!(change, Keep(p) if !is_listed(p) || !state.contains_key(p)));
    state.retain(|position, _| !is_listed(position) || changes.contains(&Keep(position.clone())));
    for change in changes {
        if let Put(put) = change {
            *put = entry(&position_of(put), version);
            state.insert(position_of(put), put.clone());
        } else if let Delete(position) = change {
            state.remove(position);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn the_merge_equals_the_deltas_applied_in_turn(
        names in prop::sample::subsequence(all_names(), 10..=20),
        deltas in prop::collection::vec(any_changes(), 1..6),
    ) {
        let mut model: State = names.iter().map(|position| (position.clone(), entry(position, 1))).collect();
        let mut links = vec![base(&model.values().cloned().collect::<Vec<_>>(), 2)];
        for (version, mut changes) in (2..).zip(deltas) {
            apply(&mut model, &mut changes, version);
            links.push(delta(links.last().unwrap(), "ann", &changes));
            let file = merged(&chain_of(&links).1).unwrap();
            prop_assert_eq!(&state_of(&file), &model);
            prop_assert_eq!(merged(&chain_of(&links).1).unwrap(), file);
        }
    }
}

#[test]
fn the_golden_times_of_expiry_survive_a_merge_and_decide_the_ttls() {
    const NOW_MS: u64 = 1_790_000_100_000;
    let expiring = |key: &str| BackupEntry::Key {
        key: name(key),
        value: Value::int(1),
        version: 1,
        ttl_ms: Some(60_000),
    };
    let times = |all: &[(&str, u64)]| {
        ExpiryTimes::from_iter(all.iter().map(|(key, ms)| (BackupPosition::Key(name(key)), *ms)))
    };
    let mut writer = Writer::new(&header(0, "ann").into_base(cut(0)), 1);
    let of_base = times(&[
        ("ahead", NOW_MS + 900_000),
        ("ended", NOW_MS),
        ("renewed", NOW_MS - 1),
        ("running", NOW_MS + 7),
    ]);
    writer
        .write_expiring(&["ahead", "ended", "renewed", "running", "untimed"].map(expiring), &of_base)
        .unwrap();
    let base = writer.finish().concat();
    let end = ChainEnd::of(&verify(&base).unwrap()).unwrap();
    let mut writer = DeltaWriter::new(&end.next_header(header(1, "ann"), cut(1)));
    writer.write_expiring(&[Put(expiring("renewed"))], &times(&[("renewed", NOW_MS + 9)])).unwrap();
    assert_eq!([base, writer.finish().concat()], [EXPIRING_BASE, EXPIRING_DELTA]);

    let file = merged(&chain_of(&[EXPIRING_BASE.into(), EXPIRING_DELTA.into()]).1).unwrap();
    let block = Reader::open(&mut file.as_slice(), "").unwrap().next_block().unwrap().unwrap();
    let ttls = |rule| {
        let (block, expired) = block.with_ttls(rule, &ExpiredLeases::default()).unwrap();
        let timed = block.timed_entries().unwrap();
        assert!(timed.iter().all(|(_, expires_at_ms)| expires_at_ms.is_none()));
        let all = timed.iter().filter_map(|(entry, _)| entry.expiring());
        (all.map(|(key, _, ttl_ms)| (BackupPosition::Key(key.clone()), ttl_ms)).collect(), expired.len())
    };
    let left = times(&[("ahead", 60_000), ("renewed", 9), ("running", 7), ("untimed", 60_000)]);
    assert_eq!(ttls(TtlRule::LeftAt(NOW_MS)), (left, 1));
    let full = times(&["ahead", "ended", "renewed", "running", "untimed"].map(|key| (key, 60_000)));
    assert_eq!(ttls(TtlRule::Full), (full, 0));
}

#[test]
fn the_times_of_leases_survive_a_merge_and_an_expired_lease_takes_its_keys_along() {
    const NOW_MS: u64 = 1_790_000_100_000;
    let id = |number: u64| LeaseId((LeaseId::TTL_MARK | number).cast_signed());
    let leased = |key: &str, lease| {
        let BackupEntry::Item { collection, item } = entry(&item("c", key), 1) else { unreachable!() };
        BackupEntry::Item { collection, item: CollectionItem { lease, ..item } }
    };
    let granted = |lease: LeaseId, ttl_s| BackupEntry::Lease { collection: name("c"), lease, ttl_s };
    let times =
        |all: &[(u64, u64)]| ExpiryTimes::from_iter(all.iter().map(|(n, ms)| (lease("c", id(*n).0), *ms)));
    let keys = [
        leased("ended", id(1)),
        leased("running", id(2)),
        leased("renewed", id(3)),
        leased("held", LeaseId(4)),
    ];
    let mut writer = Writer::new(&header(0, "ann").into_base(cut(0)), 1);
    writer.write(&keys).unwrap();
    let leases = [id(1), id(2), id(3), LeaseId(4)].map(|lease| granted(lease, 60));
    writer.write_expiring(&leases, &times(&[(1, NOW_MS), (2, NOW_MS + 2500), (3, NOW_MS - 1)])).unwrap();
    let base = writer.finish().concat();
    let end = ChainEnd::of(&verify(&base).unwrap()).unwrap();
    let mut writer = DeltaWriter::new(&end.next_header(header(1, "ann"), cut(1)));
    writer.write_expiring(&[Put(granted(id(3), 60))], &times(&[(3, NOW_MS + 9000)])).unwrap();
    let file = merged(&chain_of(&[base.into(), writer.finish().concat().into()]).1).unwrap();
    let loaded = |rule| {
        let expired =
            ExpiredLeases::read(&mut Reader::open(&mut file.as_slice(), "").unwrap(), rule).unwrap();
        let block = Reader::open(&mut file.as_slice(), "").unwrap().next_block().unwrap().unwrap();
        let (block, left_out) = block.with_ttls(rule, &expired).unwrap();
        (
            State::from_iter(block.entries().unwrap().into_iter().map(|entry| (entry.position(), entry))),
            left_out,
        )
    };
    let state_with = |keys: &[BackupEntry], leases: &[BackupEntry]| {
        State::from_iter(keys.iter().chain(leases).map(|entry| (entry.position(), entry.clone())))
    };
    let left = [granted(id(2), 3), granted(id(3), 9), granted(LeaseId(4), 60)];
    assert_eq!(loaded(TtlRule::LeftAt(NOW_MS)), (state_with(&keys[1..], &left), vec![keys[0].clone()]));
    assert_eq!(loaded(TtlRule::Full), (state_with(&keys, &leases), Vec::new()));
}

/// The file has one key of a collection, which was written with a TTL of an hour on 9 January 2027.
#[test]
fn the_golden_lease_has_its_time_of_expiry() {
    for (now_ms, expired) in [(1_799_452_800_000, 0), (1_799_539_200_000, 1)] {
        let rule = TtlRule::LeftAt(now_ms);
        let (mut first_pass, mut second_pass) = (EXPIRING_LEASE, EXPIRING_LEASE);
        let leases = ExpiredLeases::read(&mut Reader::open(&mut first_pass, "").unwrap(), rule).unwrap();
        let block = Reader::open(&mut second_pass, "").unwrap().next_block().unwrap().unwrap();
        assert_eq!(block.with_ttls(rule, &leases).unwrap().1.len(), expired);
    }
}
