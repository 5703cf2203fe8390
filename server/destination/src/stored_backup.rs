//! What is known about a backup in a destination that can be restored.

use ring::RingId;

/// A backup of a whole ring that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBackup {
    /// The name of its file.
    pub name: String,
    /// The ring that it holds.
    pub ring: RingId,
    /// The Unix time of its instant.
    pub time_s: u64,
    /// An upper bound on the Unix time of its instant. The name of a full backup has only whole seconds, so
    /// this is then the end of that second.
    pub latest_time_ms: u64,
    /// The size of its file.
    pub bytes: u64,
    /// Whether two copies of the ring were saving here when it was written.
    pub is_forked: bool,
}

impl StoredBackup {
    /// Whether it holds no write from after a Unix time.
    pub fn is_up_to(&self, at_ms: u64) -> bool {
        self.latest_time_ms <= at_ms
    }
}
