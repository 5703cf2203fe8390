//! A restore from a bucket that is far away.

use super::scheduled::kvnode;
use super::text;
use super::unreliable_bucket::{DESTINATION, UnreliableBucket};
use backup::{ChainLinkCut, DeltaWriter, Header, Writer};
use config::backup::Location;
use destination::chain::{ChainJob, Opened};
use destination::encryption::BackupKeys;
use destination::pace::Supervision;
use destination::save::{Occasion, SaveJob, SavedRing};
use destination::transfer::Transfer;
use errors::Diagnostic;
use harness::poll::ensure;
use harness::{Res, Ring};
use ring::RingId;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::time::{Duration, Instant};
use store::backup::BackupEntry;
use store::delta::BackupChange;
use store::{Key, Value};

const RING: RingId = RingId(1);
/// Six hours of deltas, after which a ring begins a new chain.
const DELTAS: u64 = 2160;
const KEYS_PER_DELTA: u64 = 10;
const ROUND_TRIP: Duration = Duration::from_millis(50);
/// The listings, the base, and the check of the last link's origin.
const OTHER_REQUESTS_MAX: u64 = 20;

fn cut(number: u64) -> (Header, ChainLinkCut) {
    let time_ms = 1_767_225_600_000 + number * 10_000;
    let header = Header { time_ms, ring: RING.0, version_max: number + 1, ..Header::default() };
    (header, ChainLinkCut { position: number.to_string().into(), partitions: 1024, founding_replicas: 3 })
}

struct EmptyRing;

impl SavedRing for EmptyRing {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let (header, cut) = cut(0);
        let time_s = header.time_ms / 1000;
        Ok((time_s, Box::new(Cursor::new(Writer::new(&header.into_base(cut), 1).finish().concat()))))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        Ok(())
    }
}

/// Writes a chain as a ring would.
fn save_chain(bucket: &UnreliableBucket) -> Res<()> {
    let env: BTreeMap<_, _> = bucket.env().map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let storage = destination::open(&Location::parse(DESTINATION)?, &env).map_err(text)?;
    let transfer =
        Transfer { storage: &*storage, keys: &BackupKeys::default(), supervision: &Supervision::default() };
    let occasion = Occasion::Schedule;
    let job = SaveJob {
        transfer,
        ring: RING,
        sequence: 1,
        failures: 0,
        previous: None,
        occasion,
        bytes_estimate: 0,
    };
    let (_, base) = job.run_base(&EmptyRing).map_err(text)?;
    let job = ChainJob { transfer, ring: RING, term: 1, sequence: 1 };
    let Opened::Whole { mut tip, .. } = job.open(base, &|| Ok(())).map_err(text)? else {
        return Err("the base cannot be continued".to_owned());
    };
    for number in 1..=DELTAS {
        let put = |n| {
            let (key, value) = (Key::new(format!("{number}/{n}").as_bytes()), Value::bytes(&[7; 100]));
            BackupChange::Put(BackupEntry::Key { key, value, version: number, ttl_ms: None })
        };
        let (header, cut) = cut(number);
        let mut writer = DeltaWriter::new(&tip.end.next_header(header, cut));
        writer.write(&Vec::from_iter((0..KEYS_PER_DELTA).map(put))).map_err(text)?;
        *tip = job.append(&tip, number, &mut &writer.finish().concat()[..]).map_err(text)?;
    }
    Ok(())
}

/// Each delta is downloaded once. The test prints the time, and does not depend on it.
pub(crate) fn long_chain() -> Res<()> {
    let (bucket, node) = (UnreliableBucket::start()?, Ring::processes(1).start_node()?);
    save_chain(&bucket)?;
    let (began, before) = (Instant::now(), bucket.contents().requests);
    bucket.contents().round_trip = ROUND_TRIP;
    let restored = kvnode(&bucket.env(), &["restore", DESTINATION, "--endpoint", &node.endpoint()])?;
    let requests = ring::to_u64(bucket.contents().requests - before);
    println!(
        "{DELTAS} deltas at {ROUND_TRIP:?} were restored in {:.1?}, with {requests} requests",
        began.elapsed()
    );
    ensure(restored["keys"] == DELTAS * KEYS_PER_DELTA, || restored.to_string())?;
    ensure(requests <= DELTAS + OTHER_REQUESTS_MAX, || format!("it took {requests} requests"))
}
