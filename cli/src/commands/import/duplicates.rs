//! Finds a key that occurs twice in a file, in bounded memory.
//!
//! A 128-bit fingerprint of each key goes to a temporary file. Each pass over that file then checks one share
//! of the fingerprints.

use crate::transfer::Record;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use tempfile::SpooledTempFile;

/// Fingerprints per pass. Their table takes about 25 MiB.
const PASS_KEYS: u64 = 800_000;
const SPOOL_BYTES_MAX: usize = 4 << 20;

pub(super) struct Duplicates {
    hashers: [RandomState; 2],
    /// For each key, the two halves of its fingerprint and its line.
    entries: BufWriter<SpooledTempFile>,
    count: u64,
}

impl Duplicates {
    pub(super) fn new() -> Duplicates {
        let entries = BufWriter::new(SpooledTempFile::new(SPOOL_BYTES_MAX));
        Duplicates { hashers: [RandomState::new(), RandomState::new()], entries, count: 0 }
    }

    pub(super) fn add(&mut self, line: u64, record: &Record) -> io::Result<()> {
        let [high, low] = self.hashers.each_ref().map(|h| h.hash_one((&record.collection, &record.key)));
        self.count += 1;
        self.entries.write_all([high, low, line].map(u64::to_le_bytes).as_flattened())
    }

    /// The two lines of the first key that is repeated.
    pub(super) fn find(self) -> io::Result<Option<(u64, u64)>> {
        self.find_in_passes_of(PASS_KEYS)
    }

    fn find_in_passes_of(self, pass_keys: u64) -> io::Result<Option<(u64, u64)>> {
        let mut entries = BufReader::new(self.entries.into_inner().map_err(io::IntoInnerError::into_error)?);
        let (passes, mut repeats) = (self.count.div_ceil(pass_keys), Vec::new());
        let mut lines = HashMap::new();
        for pass in 0..passes {
            entries.rewind()?;
            lines.clear();
            for _ in 0..self.count {
                let mut entry = [[0; 8]; 3];
                entries.read_exact(entry.as_flattened_mut())?;
                let [high, low, line] = entry.map(u64::from_le_bytes);
                if high % passes == pass
                    && let Some(first) = lines.insert((high, low), line)
                {
                    repeats.push((first, line));
                    break;
                }
            }
        }
        Ok(repeats.into_iter().min_by_key(|(_, line)| *line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_repeated_key_is_found_in_any_number_of_passes() {
        for pass_keys in [1, 7, 1000] {
            for (repeated, expected) in [(&[][..], None), (&[40, 3][..], Some((40, 101)))] {
                let mut duplicates = Duplicates::new();
                for (line, key) in (1..).zip((1..=100).chain(repeated.iter().copied())) {
                    let record = Record {
                        collection: None,
                        key: vec![key],
                        value: client::Value::int(0),
                        ttl: None,
                        expires_at_ms: None,
                        flags: None,
                    };
                    duplicates.add(line, &record).expect("it is in memory");
                }
                assert_eq!(duplicates.find_in_passes_of(pass_keys).expect("it is in memory"), expected);
            }
        }
    }
}
