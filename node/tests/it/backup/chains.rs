//! The commands that read chains, on chains that the tests write themselves.

use super::{connect, done, endpoint, path, refused};
use crate::common::folder::Folder;
use crate::common::launch;
use crate::data_commands::{error_code, run};
use backup::{ChainLinkCut, DeltaWriter, Header, Writer};
use config::backup::Location;
use destination::chain::{ChainJob, ChainLinkId, Opened};
use destination::encryption::BackupKeys;
use destination::pace::Supervision;
use destination::save::{Occasion, SaveJob, Saved, SavedRing};
use destination::transfer::Transfer;
use errors::Diagnostic;
use harness::process::Node;
use ring::RingId;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{Cursor, Read};
use std::os::unix::fs::PermissionsExt;
use store::backup::{BackupEntry, BackupPosition};
use store::collection::CollectionItem;
use store::delta::BackupChange;
use store::{Key, LeaseId, Value};
use tokio::net::{TcpListener, TcpStream};

const RING: RingId = RingId(0xab);
/// 2026-01-01T00:00:00Z. The tests count minutes from there.
const START_S: u64 = 1_767_225_600;
/// Two secrets and a retired backup key.
const SECRET: &str = include_str!("../../../../common/secret/src/golden/v1.secret");

/// The time that is shown for the point of a minute, which is half a second into it.
fn time(minute: u64) -> String {
    format!("2026-01-01T00:{minute:02}:01Z")
}

/// The state at a minute: the plain key `minute` and the same key of `jobs` have that number.
fn entries_at(minute: u64) -> [BackupEntry; 2] {
    let (key, value, version) = (Key::new(b"minute"), Value::int(minute.try_into().unwrap()), minute + 1);
    let item = CollectionItem {
        key: key.clone(),
        value: Some(value.clone()),
        create_revision: 1,
        mod_revision: version,
        version: 1,
        lease: LeaseId::NONE,
    };
    [
        BackupEntry::Key { key, value, version, ttl_ms: None },
        BackupEntry::Item { collection: Key::new(b"jobs"), item },
    ]
}

fn header(minute: u64) -> (Header, ChainLinkCut) {
    let time_ms = (START_S + 60 * minute) * 1000 + 500;
    let header = Header { time_ms, ring: RING.0, version_max: minute + 1, ..Header::default() };
    (header, ChainLinkCut { position: minute.to_string().into(), partitions: 1024, founding_replicas: 3 })
}

/// A base at this minute. It also has the keys `stays` and `goes`, and each delta deletes the latter.
struct Base(u64);

impl SavedRing for Base {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let (header, cut) = header(self.0);
        let key = |name: &[u8]| BackupEntry::Key {
            key: Key::new(name),
            value: Value::int(1),
            version: 1,
            ttl_ms: None,
        };
        let mut writer = Writer::new(&header.into_base(cut), 1);
        writer.write(&[entries_at(self.0), [key(b"stays"), key(b"goes")]].concat()).unwrap();
        Ok((START_S + 60 * self.0, Box::new(Cursor::new(writer.finish().concat()))))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        Ok(())
    }
}

/// A directory, which is written as a ring would write it.
struct Saves {
    folder: Folder,
    directory: String,
    keys: BackupKeys,
    previous: Option<Saved>,
    /// The link of each minute.
    links: BTreeMap<u64, ChainLinkId>,
}

impl Saves {
    fn new() -> Saves {
        let folder = Folder::new("backup-chains");
        let directory = path(&folder, "saved");
        fs::create_dir(&directory).unwrap();
        Saves { folder, directory, keys: BackupKeys::default(), previous: None, links: BTreeMap::new() }
    }

    /// A base at minute 0, and deltas at the minutes 1 to 3.
    fn with_one_chain(mut self) -> Saves {
        self.base(0);
        (1..=3).for_each(|minute| self.delta(minute - 1, minute));
        self
    }

    fn transfer<T>(&self, work: impl FnOnce(Transfer<'_>) -> T) -> T {
        let storage =
            destination::open(&Location::Directory(self.directory.clone().into()), &BTreeMap::new());
        work(Transfer { storage: &*storage.unwrap(), keys: &self.keys, supervision: &Supervision::default() })
    }

    fn sequence(&self) -> u64 {
        self.previous.as_ref().map_or(0, |saved| saved.name.sequence)
    }

    fn base(&mut self, minute: u64) {
        let (end, id) = self.transfer(|transfer| {
            let (sequence, previous, occasion) =
                (self.sequence() + 1, self.previous.as_ref(), Occasion::Schedule);
            let job = SaveJob {
                transfer,
                ring: RING,
                sequence,
                failures: 0,
                previous,
                occasion,
                bytes_estimate: 1000,
            };
            job.run_base(&Base(minute)).unwrap()
        });
        self.previous = Some(end.saved);
        self.links.insert(minute, id);
    }

    /// Appends the delta of a minute to the link of an earlier one.
    fn delta(&mut self, after: u64, minute: u64) {
        self.delta_at(after, minute, header(minute).0.time_ms);
    }

    fn delta_at(&mut self, after: u64, minute: u64, time_ms: u64) {
        let tip = self.transfer(|transfer| {
            let job = ChainJob { transfer, ring: RING, term: 1, sequence: self.sequence() };
            let opened = job.open(self.links[&after], &|| Ok(())).unwrap();
            let Opened::Whole { tip, .. } = opened else { panic!("{opened:?}") };
            let (header, cut) = header(minute);
            let mut writer = DeltaWriter::new(&tip.end.next_header(Header { time_ms, ..header }, cut));
            writer.write(&entries_at(minute).map(BackupChange::Put)).unwrap();
            writer.write(&[BackupChange::Delete(BackupPosition::Key(Key::new(b"goes")))]).unwrap();
            job.append(&tip, 3, &mut &writer.finish().concat()[..]).unwrap()
        });
        self.links.insert(minute, tip.id);
    }

    fn file(&self, minute: u64) -> String {
        format!("{}/{}", self.directory, self.links[&minute].file())
    }

    /// Alters the last byte, which a reader meets only after all entries.
    fn damage(&self, minute: u64) {
        let mut bytes = fs::read(self.file(minute)).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(self.file(minute), bytes).unwrap();
    }

    fn verify(&self, flags: &[&str]) -> Json {
        run(&[&["backup", "verify", &self.directory], flags].concat()).1
    }

    /// Writes the secret, and returns its flag and its backup keys.
    fn secret(&self) -> (String, Vec<String>) {
        let file = path(&self.folder, "ring.secret");
        fs::write(&file, SECRET).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        (format!("--secret-file={file}"), secret::SecretFile::parse(SECRET).unwrap().backup_keys())
    }
}

#[track_caller]
fn assert_names(result: &Json, code: &str, file: &str, at: &str) {
    let text = |name: &str| result["error"][name].as_str().unwrap_or_else(|| panic!("{result}"));
    assert!(text("code") == code && text("message").contains(file), "{result}");
    assert!(text("fix").ends_with(&format!("--at {at}")), "{result}");
}

fn minute_in(node: &Node, flags: &[&str]) -> Json {
    done(node, &[&["get", "minute"], flags].concat())["value"].clone()
}

#[test]
fn every_command_reads_the_point_that_is_selected() {
    let (saves, node) = (Saves::new().with_one_chain(), launch::node());
    let (directory, newest) = (saves.directory.as_str(), saves.verify(&[]));
    assert_eq!(
        (&newest["file"], &newest["base"]),
        (&json!(saves.file(3)), &json!(saves.file(0))),
        "{newest}"
    );
    assert!(newest["deltas"] == 3 && newest["time"] == time(3) && newest["keys"] == 2, "{newest}");
    let age = format!("{}s", auth::now_s() - START_S - 61);
    for (at, minute) in
        [(&time(2), 2), (&"2026-01-01T00:02:59Z".to_owned(), 2), (&age, 1), (&saves.links[&1].file(), 1)]
    {
        assert_eq!(saves.verify(&["--at", at])["time"], time(minute), "{at}");
    }
    let base = run(&["backup", "verify", &saves.file(0)]).1;
    assert!(base["keys"] == 3 && saves.verify(&["--at", &time(0)]) == base, "{base}");
    let rehearsed = run(&["restore", directory, "--rehearse"]).1;
    assert!(rehearsed["sha256"] == newest["sha256"] && rehearsed["deltas"] == 3, "{rehearsed}");

    let restored = done(&node, &["restore", directory, "--at", &time(2)]);
    assert_eq!((&restored["deltas"], minute_in(&node, &[])), (&json!(2), json!(2)));
    assert_eq!(done(&node, &["get", "stays"])["value"], 1);
    assert_eq!(run(&["get", "goes", &endpoint(&node)]).0, 3);
    done(&node, &["restore", directory, "--collection", "jobs", "--as", "latest"]);
    assert_eq!(["jobs", "latest"].map(|name| minute_in(&node, &["--collection", name])), [2, 3]);
    done(&node, &["import", directory, "--at", &time(1), "--overwrite"]);
    assert_eq!(minute_in(&node, &[]), 1);

    let renamed = path(&saves.folder, "renamed.backup");
    fs::copy(saves.file(1), &renamed).unwrap();
    for delta in [&saves.file(1), &renamed] {
        assert_eq!(error_code(&["backup", "verify", delta]), "KV-BAK-015");
        assert_eq!(["restore", "import"].map(|command| refused(&node, &[command, delta])), ["KV-BAK-015"; 2]);
    }
}

#[test]
fn a_point_from_after_the_time_is_never_selected() {
    let mut saves = Saves::new().with_one_chain();
    saves.base(4);
    saves.delta_at(4, 5, header(4).0.time_ms + 200);
    for (at, minute) in [("02:00", 1), ("02:00.499", 1), ("02:00.500", 2), ("04:00.400", 3), ("04:00.700", 5)]
    {
        assert_eq!(
            saves.verify(&["--at", &format!("2026-01-01T00:{at}Z")])["file"],
            saves.file(minute),
            "{at}"
        );
    }
    assert_eq!(saves.verify(&["--at", "2026-01-01T00:00:00.400Z"])["error"]["code"], "KV-BAK-022");
}

#[test]
fn a_broken_link_is_named_with_the_latest_whole_point_and_changes_nothing() {
    let node = launch::node();
    for minute in 1..=3 {
        for (code, is_removed) in [("KV-BAK-004", false), ("KV-BAK-016", true)] {
            let saves = Saves::new().with_one_chain();
            if is_removed {
                fs::remove_file(saves.file(minute)).unwrap()
            } else {
                saves.damage(minute)
            }
            let (file, whole) = (saves.links[&minute].file(), time(minute - 1));
            for command in [&["backup", "verify"][..], &["restore"], &["import"]] {
                let (exit, result) = run(&[command, &[&saves.directory, &endpoint(&node)]].concat());
                assert_names(&result, code, &file, &whole);
                assert_eq!(exit, 9);
            }
            assert_eq!(saves.verify(&["--at", &whole])["time"], whole);
        }
    }
    assert_eq!(run(&["get", "minute", &endpoint(&node)]).0, 3, "the ring is open and empty");
}

#[test]
fn the_latest_whole_point_can_be_in_an_earlier_chain() {
    // The old chain has gone on while the base of minute 4 was written.
    let mut saves = Saves::new().with_one_chain();
    saves.base(4);
    saves.delta(3, 5);
    saves.delta(4, 6);
    assert_eq!([5, 6].map(|minute| saves.verify(&["--at", &time(minute)])["deltas"].clone()), [4, 1]);
    saves.damage(6);
    assert_names(&saves.verify(&[]), "KV-BAK-004", &saves.file(6), &time(5));
    saves.damage(5);
    assert_names(&saves.verify(&[]), "KV-BAK-004", &saves.file(6), &time(4));
    saves.damage(4);
    saves.damage(2);
    assert_names(&saves.verify(&[]), "KV-BAK-004", &saves.file(4), &time(1));
    assert_names(&saves.verify(&["--at", &time(4)]), "KV-BAK-004", &saves.file(4), &time(1));
    fs::remove_file(saves.file(4)).unwrap();
    assert_names(&saves.verify(&[]), "KV-BAK-016", "-0000000002-", &time(1));
    saves.damage(0);
    assert!(saves.verify(&[])["error"]["fix"].as_str().unwrap().contains("no earlier one"));
}

#[test]
fn a_point_is_selected_by_its_file_if_its_time_is_not_enough() {
    let mut saves = Saves::new().with_one_chain();
    saves.delta_at(3, 4, header(3).0.time_ms + 1);
    assert_eq!(saves.verify(&["--at", &time(3)])["file"], saves.file(4));
    saves.damage(4);
    let name = saves.links[&3].file();
    assert_names(&saves.verify(&[]), "KV-BAK-004", &saves.file(4), &name);
    assert_eq!(saves.verify(&["--at", &name])["file"], saves.file(3));
    assert_eq!(saves.verify(&["--at", "other.backup"])["error"]["code"], "KV-BAK-022");
}

#[test]
fn with_a_secret_every_link_must_be_encrypted_and_none_may_return_to_a_retired_key() {
    let mut saves = Saves::new();
    let (secret, keys) = saves.secret();
    let (current, retired) = (&keys[0], keys.last().unwrap());
    saves.keys = BackupKeys::parse([retired]).unwrap();
    saves.base(0);
    saves.delta(0, 1);
    saves.keys = BackupKeys::parse([current, retired]).unwrap();
    saves.delta(1, 2);
    assert_eq!(saves.verify(&[&secret])["deltas"], 2, "a chain goes on across a rotation");
    assert_eq!(saves.verify(&[])["error"]["code"], "KV-BAK-021");

    saves.keys = BackupKeys::parse([retired, current]).unwrap();
    saves.delta(2, 3);
    assert_names(&saves.verify(&[&secret]), "KV-BAK-023", &saves.file(3), &time(2));

    let mut content = Vec::new();
    let encrypted = Box::new(fs::File::open(saves.file(1)).unwrap());
    saves.keys.decrypt(encrypted).unwrap().read_to_end(&mut content).unwrap();
    fs::write(saves.file(1), content).unwrap();
    assert_names(&saves.verify(&[&secret, "--at", &time(2)]), "KV-BAK-023", &saves.file(1), &time(0));

    let plain = Saves::new().with_one_chain();
    assert_eq!(plain.verify(&[&secret])["error"]["code"], "KV-BAK-023");
    assert_eq!(plain.verify(&[&secret, "--at", &plain.links[&3].file()])["deltas"], 3);
}

/// Restores into a node, and calls `meanwhile` between the two passes, which is when the command connects.
async fn restore_with_pause(directory: &str, node: &Node, meanwhile: impl FnOnce()) -> Json {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), node.client_addr());
    let (directory, proxy) = (directory.to_owned(), format!("--endpoint={}", listener.local_addr().unwrap()));
    let mut command =
        tokio::task::spawn_blocking(move || run(&["restore", &directory, &proxy, "--timeout=30s"]).1);
    let mut meanwhile = Some(meanwhile);
    loop {
        let (mut from, _) = tokio::select! {
            result = &mut command => return result.unwrap(),
            accepted = listener.accept() => accepted.unwrap(),
        };
        meanwhile.take().into_iter().for_each(|change| change());
        let mut to = TcpStream::connect(target).await.unwrap();
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chain_that_is_thinned_out_or_grows_during_a_restore_gives_no_mixed_data() {
    let (mut saves, node) = (Saves::new().with_one_chain(), launch::node());
    connect(&node).await;
    let (directory, first, aside) = (saves.directory.clone(), saves.file(1), saves.folder.path("aside"));
    let result = restore_with_pause(&directory, &node, || fs::rename(&first, &aside).unwrap()).await;
    let text = |name: &str| result["error"][name].as_str().unwrap_or_else(|| panic!("{result}"));
    assert!(text("message").contains("stays closed") && text("cause").contains(&first), "{result}");
    assert!(text("code") == "KV-BAK-016" && text("fix").contains(&time(0)), "{result}");

    fs::rename(&aside, &first).unwrap();
    let result = restore_with_pause(&directory, &node, || saves.delta(3, 4)).await;
    assert_eq!((&result["time"], &saves.verify(&[])["time"]), (&json!(time(3)), &json!(time(4))), "{result}");
    assert_eq!([minute_in(&node, &[]), minute_in(&node, &["--collection", "jobs"])], [3, 3]);
}

#[test]
fn the_listing_shows_ranges_and_keeps_its_lines_for_full_backups() {
    let mut saves = Saves::new().with_one_chain();
    saves.base(4);
    (5..=7).for_each(|minute| saves.delta(minute - 1, minute));
    fs::remove_file(saves.file(6)).unwrap();
    let listed = run(&["backup", "list", &saves.directory]).1;
    let files: Vec<_> = listed["backups"].as_array().unwrap().iter().map(|b| b["file"].clone()).collect();
    assert_eq!(files, [saves.file(0), saves.file(4)]);
    let range = |range: &Json| ["from", "to", "deltas", "missing"].map(|name| range[name].clone());
    let ranges: Vec<_> = listed["ranges"].as_array().unwrap().iter().map(range).collect();
    let missing = saves.links[&6].file();
    assert_eq!(json!(ranges), json!([[time(0), time(3), 3, null], [time(4), time(5), 1, missing]]));
    assert_eq!(
        run(&["backup", "list", &saves.directory, "--at", &time(2)]).1["ranges"],
        json!([listed["ranges"][0]])
    );

    let piped = launch::kvnode().args(["backup", "list", &saves.directory]).output().unwrap();
    let [out, err] = [piped.stdout, piped.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(out.lines().count() == 3 && out.lines().skip(1).all(|line| line.ends_with(".backup")), "{out}");
    assert!(err.contains(&format!("from {} to {}", time(0), time(3))), "{err}");
    assert!(err.contains(&format!("warning: {missing} is missing")), "{err}");
}

#[test]
fn keep_deletes_no_link_of_a_chain() {
    let (saves, node) = (Saves::new().with_one_chain(), launch::node());
    done(&node, &["put", "k", "v"]);
    let [first, second] = [(); 2].map(|()| done(&node, &["backup", &saves.directory, "--keep", "1"]));
    let name = first["file"].as_str().unwrap().rsplit('/').next().unwrap();
    assert_eq!((&second["deleted"], &second["foreign"]), (&json!([name]), &json!([])), "{second}");
    assert_eq!(saves.verify(&["--ring", &RING.to_string()])["deltas"], 3);
}
