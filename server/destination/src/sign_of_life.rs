//! The small file by which a ring tells its standbys which link is the newest, and that it has nothing else to save.
//!
//! It is the only file that is overwritten, and nothing depends on it: where that is refused, a standby lists the destination
//! instead. Its name has a prefix of its own, so no listing of links passes its old versions.

use crate::storage::Storage;
use core::time::Duration;
use errors::Diagnostic;
use ring::RingId;
use serde_json::{Value, json};
use std::io::Read;

/// An idle ring renews the file after so many intervals between deltas.
pub const INTERVALS_PER_RENEWAL: u32 = 6;
const FILE_BYTES_MAX: u64 = 4 << 10;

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

fn name(ring: RingId) -> String {
    format!("alive-r-{:016x}.json", ring.0)
}

impl SignOfLife {
    /// Replaces the ring's file.
    pub fn write(&self, storage: &dyn Storage, ring: RingId) -> Result<(), Diagnostic> {
        let interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
        let content = json!({ "interval_ms": interval_ms, "link": self.link, "time_ms": self.time_ms });
        storage.overwrite(&name(ring), content.to_string().as_bytes())
    }

    /// Returns `None` if the file is missing or cannot be read.
    pub fn read(storage: &dyn Storage, ring: RingId) -> Option<SignOfLife> {
        let content: Value =
            serde_json::from_reader(storage.read(&name(ring)).ok()?.take(FILE_BYTES_MAX)).ok()?;
        Some(SignOfLife {
            link: content.get("link")?.as_str()?.to_owned(),
            time_ms: content.get("time_ms")?.as_u64()?,
            interval: Duration::from_millis(content.get("interval_ms")?.as_u64()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::Directory;

    #[test]
    fn the_file_is_replaced_and_keeps_its_spelling() {
        let folder = tempfile::tempdir().unwrap();
        let (storage, ring) = (Directory(folder.path().to_owned()), RingId(0xab));
        assert_eq!(SignOfLife::read(&storage, ring), None);
        for time_ms in [1, 2] {
            let sign = SignOfLife { link: "l".to_owned(), time_ms, interval: Duration::from_secs(10) };
            sign.write(&storage, ring).unwrap();
            assert_eq!(SignOfLife::read(&storage, ring), Some(sign));
        }
        let name = "alive-r-00000000000000ab.json";
        assert_eq!(Vec::from_iter(storage.list("").unwrap().into_keys()), [name]);
        let text = std::fs::read_to_string(folder.path().join(name)).unwrap();
        assert_eq!(text, r#"{"interval_ms":10000,"link":"l","time_ms":2}"#);
    }
}
