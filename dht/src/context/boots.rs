//! The list of a node's starts, which it keeps in its data directory to recognise that the directory is an
//! old copy.
//!
//! A boot mark has the boot's number, a random token, and the number of the last batch that it has synced to
//! the write-ahead log. Peers remember the latest mark that the node has reported. If the directory's list
//! lacks that mark, the directory may also lack votes that the node has sent.
//!
//! For example, a node reports batch 90 of boot 3, and is then started from a copy that ends at batch 40 of
//! boot 3. A peer returns the mark with batch 90, and `includes` is false. The token tells apart two boots
//! with the same number, from different copies.

use messages::greeting::BootMark;

/// The most boots that are remembered.
const BOOTS_MAX: usize = 256;
/// When an operator has a directory repaired, its boot number rises by this much, to get ahead of those that
/// its peers remember.
pub(crate) const RECOVERY_BOOTS: u64 = 1000;

/// The boots of this node. A node without a data directory knows only the current one.
#[derive(Debug)]
pub(crate) struct Boots {
    /// Oldest first. The last one is the current boot.
    pub(crate) marks: Vec<BootMark>,
    /// Whether the node has left the cluster for good.
    pub(crate) has_left: bool,
    /// Whether a peer has shown that the directory is an old copy.
    pub(crate) is_outdated: bool,
}

impl Boots {
    /// Starts the boot after `earlier`, the last of which ended with the batch `last_batch`.
    pub(crate) fn after(mut earlier: Vec<BootMark>, last_batch: u64, token: u64) -> Boots {
        let mut boot = 0;
        if let Some(previous) = earlier.last_mut() {
            previous.batch = last_batch;
            boot = previous.boot + 1;
        }
        // The token is never 0, which is what peers have on record for a node whose token they do not know.
        earlier.push(BootMark { boot, token: token.max(1), batch: 0 });
        earlier.drain(..earlier.len().saturating_sub(BOOTS_MAX));
        Boots { marks: earlier, has_left: false, is_outdated: false }
    }

    pub(crate) fn current(&self) -> BootMark {
        self.marks.last().copied().unwrap_or_default()
    }

    /// Whether this directory has been at `mark`, or `mark` is too old to tell.
    pub(crate) fn includes(&self, mark: BootMark) -> bool {
        let is_forgotten = self.marks.first().is_some_and(|oldest| mark.boot < oldest.boot);
        let has_reached =
            |own: &BootMark| own.boot == mark.boot && own.token == mark.token && own.batch >= mark.batch;
        is_forgotten || self.marks.iter().any(has_reached)
    }
}
