//! The small file by which a ring tells its standbys which link is the newest, and that it has nothing else
//! to save.
//!
//! It is the only file that is overwritten, and nothing depends on it: where that is refused, a standby lists
//! the destination instead. Its name has a prefix of its own, so no listing of links passes its old versions.
//!
//! Versioned buckets get slow, and then fail, if one object has thousands of versions. So each hour has a
//! file of its own. A standby of release 0.9 knows only one name, which a ring therefore keeps until its
//! upgrade is finished.

use crate::storage::Storage;
use core::time::Duration;
use errors::Diagnostic;
use ring::RingId;
use serde_json::{Value, json};
use std::io::Read;

/// An idle ring renews the file after so many intervals between deltas.
pub const INTERVALS_PER_RENEWAL: u32 = 6;
const FILE_BYTES_MAX: u64 = 4 << 10;
const HOUR_MS: u64 = 3_600_000;
/// For so many hours, a writer keeps trying the file that it could not write, and begins no other. A
/// write-once bucket, which can delete none of them, thus gets one file a day.
const REFUSED_HOURS_MAX: u64 = 24;

/// The content of that file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignOfLife {
    /// The name of the ring's newest link.
    pub link: String,
    /// That link has every write up to this Unix time.
    pub time_ms: u64,
    /// The ring's time between two deltas.
    pub interval: Duration,
}

fn prefix(ring: RingId) -> String {
    format!("alive-r-{:016x}.", ring.0)
}

/// The hours count from the Unix epoch.
fn hourly_name(ring: RingId, hour: u64) -> String {
    format!("{}{hour:08}.json", prefix(ring))
}

fn single_name(ring: RingId) -> String {
    format!("{}json", prefix(ring))
}

impl SignOfLife {
    /// The ring's latest sign. Returns `None` if there is none, or if it cannot be read.
    pub fn read(storage: &dyn Storage, ring: RingId) -> Option<SignOfLife> {
        // While the ring runs and the clocks agree, this takes one request.
        let of_this_hour = SignOfLife::read_file(storage, &hourly_name(ring, platform::unix_ms() / HOUR_MS));
        of_this_hour.or_else(|| {
            // The names are in order, so this takes the latest hour's file, and the single one only if there
            // is no other.
            let (names, single) = (storage.list(&prefix(ring)).ok()?.into_keys(), single_name(ring));
            let newest = names.filter(|name| name.ends_with(".json")).max_by_key(|name| *name != single)?;
            SignOfLife::read_file(storage, &newest)
        })
    }

    fn read_file(storage: &dyn Storage, name: &str) -> Option<SignOfLife> {
        let content: Value = serde_json::from_reader(storage.read(name).ok()?.take(FILE_BYTES_MAX)).ok()?;
        Some(SignOfLife {
            link: content.get("link")?.as_str()?.to_owned(),
            time_ms: content.get("time_ms")?.as_u64()?,
            interval: Duration::from_millis(content.get("interval_ms")?.as_u64()?),
        })
    }

    /// Replaces the one file that a standby of release 0.9 reads.
    pub fn write_single(&self, storage: &dyn Storage, ring: RingId) -> Result<(), Diagnostic> {
        self.write_file(storage, &single_name(ring))
    }

    fn write_file(&self, storage: &dyn Storage, name: &str) -> Result<(), Diagnostic> {
        let interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
        let content = json!({ "interval_ms": interval_ms, "link": self.link, "time_ms": self.time_ms });
        storage.overwrite(name, content.to_string().as_bytes())
    }
}

/// Writes each sign into the file of its hour, and deletes the ring's earlier files.
#[derive(Clone, Copy, Debug, Default)]
pub struct HourlyWriter {
    /// The hour whose file was written last.
    written: Option<u64>,
    /// The hour whose file could not be written at the last attempt.
    refused: Option<u64>,
}

impl HourlyWriter {
    /// Makes this the ring's latest sign.
    pub fn write(
        &mut self,
        storage: &dyn Storage,
        ring: RingId,
        sign: &SignOfLife,
    ) -> Result<(), Diagnostic> {
        let due = sign.time_ms / HOUR_MS;
        let hour = self.refused.take().filter(|hour| (*hour..hour + REFUSED_HOURS_MAX).contains(&due));
        let hour = hour.unwrap_or(due);
        let name = hourly_name(ring, hour);
        sign.write_file(storage, &name).inspect_err(|_| self.refused = Some(hour))?;
        if self.written.replace(hour) != Some(hour) {
            // If the destination refuses a deletion, the next hour tries again.
            let files = storage.list(&prefix(ring)).unwrap_or_default();
            _ = files.keys().filter(|other| **other != name).try_for_each(|other| storage.delete(other));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::Directory;
    use crate::test_bucket::{Fate, Objects, TestBucket};
    use core::cell::RefCell;

    const RING: RingId = RingId(0xab);

    fn sign_at(time_ms: u64) -> SignOfLife {
        SignOfLife { link: "l".to_owned(), time_ms, interval: Duration::from_secs(10) }
    }

    fn names(storage: &dyn Storage) -> Vec<String> {
        storage.list("").unwrap().into_keys().collect()
    }

    #[test]
    fn the_files_keep_their_spelling_and_only_the_latest_stays() {
        let folder = tempfile::tempdir().unwrap();
        let (storage, mut writer) = (Directory(folder.path().to_owned()), HourlyWriter::default());
        let only_file = |name: &str| {
            assert_eq!(names(&storage), [name]);
            std::fs::read_to_string(folder.path().join(name)).unwrap()
        };
        assert_eq!(SignOfLife::read(&storage, RING), None);
        for time_ms in [1, 2] {
            sign_at(time_ms).write_single(&storage, RING).unwrap();
            assert_eq!(SignOfLife::read(&storage, RING), Some(sign_at(time_ms)));
        }
        assert_eq!(
            only_file("alive-r-00000000000000ab.json"),
            r#"{"interval_ms":10000,"link":"l","time_ms":2}"#
        );
        for time_ms in [3, 4, HOUR_MS] {
            writer.write(&storage, RING, &sign_at(time_ms)).unwrap();
            assert_eq!(SignOfLife::read(&storage, RING), Some(sign_at(time_ms)));
        }
        let text = only_file("alive-r-00000000000000ab.00000001.json");
        assert_eq!(text, r#"{"interval_ms":10000,"link":"l","time_ms":3600000}"#);
    }

    #[test]
    fn the_latest_sign_is_found_among_files_that_were_not_deleted_and_a_current_one_without_a_listing() {
        let (objects, requests) = (Objects::default(), RefCell::new(Vec::new()));
        let fate = |method: &str| {
            requests.borrow_mut().push(method.to_owned());
            if method == "delete" { Fate::Refused } else { Fate::Served }
        };
        let (bucket, mut writer) = (TestBucket { objects: &objects, fate: &fate }, HourlyWriter::default());
        sign_at(0).write_single(&bucket, RING).unwrap();
        for time_ms in [9 * HOUR_MS, 10 * HOUR_MS, platform::unix_ms()] {
            writer.write(&bucket, RING, &sign_at(time_ms)).unwrap();
            assert_eq!(SignOfLife::read(&bucket, RING), Some(sign_at(time_ms)));
        }
        // The hour may change during the test.
        writer.write(&bucket, RING, &sign_at(platform::unix_ms() + HOUR_MS)).unwrap();
        requests.take();
        assert!(SignOfLife::read(&bucket, RING).is_some());
        assert_eq!(requests.take(), ["get"]);
        assert_eq!(SignOfLife::read(&bucket, RingId(0xac)), None);
    }

    #[test]
    fn a_write_once_bucket_gets_one_file_a_day() {
        let objects = Objects::default();
        objects.is_write_once.set(true);
        let (bucket, mut writer) = (TestBucket::reliable(&objects), HourlyWriter::default());
        for minute in 0..3 * 24 * 60 {
            _ = writer.write(&bucket, RING, &sign_at(minute * 60_000));
        }
        assert_eq!(names(&bucket).len(), 3);
    }
}
