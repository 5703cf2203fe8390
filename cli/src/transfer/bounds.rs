//! The marks by which an import tells a whole export from one that was cut short.
//!
//! The marks are in the notation, and not in the data. JSON Lines has them as white space before the closing
//! brace of the first and the last record. CSV has quotes around the `type` of the header and of the last
//! row. Any parser therefore reads the same records as without them. A tool such as `jq` that rewrites the
//! records drops both, so a filtered export is accepted like any file that is no export.
//!
//! Invariant: an export writes its end only after its last record has been read from the ring.

/// The member or column in which the first record of a file names its ring.
pub(super) const RING_FIELD: &str = "exported_from";

const JSON_FIRST: &str = " \t ";
const JSON_LAST: &str = "\t \t";

/// The place of a record in an export.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Place<'a> {
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
    /// The id of the ring, if the export names it.
    pub(crate) ring: Option<&'a str>,
}

impl Place<'_> {
    /// What a record of JSON Lines has before its closing brace.
    pub(super) fn json_tail(self) -> String {
        let mut tail = String::new();
        if self.is_first {
            tail.extend(self.ring.map(|ring| format!(",\"{RING_FIELD}\":{}", serde_json::Value::from(ring))));
            tail += JSON_FIRST;
        }
        if self.is_last {
            tail += JSON_LAST;
        }
        tail
    }
}

/// The marks that a reader has seen. They are counted, because a file may be sorted, or consist of several
/// exports.
#[derive(Debug, Default)]
pub(crate) struct Bounds {
    pub(super) starts: u64,
    pub(super) ends: u64,
    /// The first ring that a record has named.
    pub(crate) ring: Option<String>,
}

impl Bounds {
    /// Whether an export has begun, and not ended.
    pub(crate) fn is_open(&self) -> bool {
        self.starts > self.ends
    }

    pub(super) fn observe_json(&mut self, object: &str) {
        let Some(members) = object.strip_suffix('}') else { return };
        let before_end = members.strip_suffix(JSON_LAST);
        self.ends += u64::from(before_end.is_some());
        self.starts += u64::from(before_end.unwrap_or(members).ends_with(JSON_FIRST));
    }

    pub(super) fn observe_ring(&mut self, ring: Option<&str>) {
        if self.ring.is_none() {
            self.ring = ring.filter(|ring| !ring.is_empty()).map(str::to_owned);
        }
    }
}
