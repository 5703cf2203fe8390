//! Finds the folders and collections that fill a nearly full ring, for `status`.
//!
//! Invariants:
//! 1. A caller learns only of those that it may read whole.
//! 2. Each is a notable share of all data, so a measurement that runs out of time may omit some, but never
//!    names a small one.

use crate::Api;
use crate::memory::is_nearly_full;
use crate::scan::ScanQuery;
use auth::{Caller, Permission, Scope};
use core::cmp::Reverse;
use core::time::Duration;
use messages::api::{MemberView, NodeStatus};
use messages::scan::Shows;
use messages::{Reply, Request};
use proto::v1;
use runtime::budget::Account;
use store::Key;
use store::usage::Usage;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// A folder or collection is named only if it has at least all data divided by this.
const SHARE_DIVISOR: u64 = 20;
const NAMED_MAX: usize = 5;
/// A folder with most of the data is divided into its own folders, down to this level.
const DEPTH_MAX: usize = 3;
const TIME_MAX: Duration = Duration::from_secs(2);
/// A result is reused for this multiple of the time that it took, so that frequent calls cost the ring
/// little.
const REUSE_FACTOR: u32 = 50;

/// The last measurement, and until when it counts as current.
#[derive(Debug, Default)]
pub(crate) struct Largest(Mutex<(Vec<v1::Usage>, Option<Instant>)>);

fn text(key: &Key) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}

fn to_proto(collection: &str, folder: &Key, usage: Usage) -> v1::Usage {
    v1::Usage {
        collection: collection.to_owned(),
        folder: text(folder),
        keys: usage.keys,
        bytes: usage.bytes,
    }
}

impl Api {
    /// The largest parts of the data. A caller that asks continually accepts a result that is older by
    /// `grace`.
    pub(crate) async fn largest(
        &self,
        s: &NodeStatus,
        members: &[MemberView],
        grace: Duration,
    ) -> Vec<v1::Usage> {
        let caller = self.handle.caller();
        if !is_nearly_full(members, &self.info) || !caller.may_read_some_keys() {
            return Vec::new();
        }
        let asked_at = Instant::now();
        // The lock is held during a measurement, so that concurrent callers share its result.
        let (parts, current_until) = &mut *self.administration.largest.0.lock().await;
        // In an outage, `status` must not wait for other members.
        let is_outage = s.members_suspected > 0 || s.partitions_without_quorum > 0;
        if !is_outage && current_until.is_none_or(|until| until + grace < asked_at) {
            let (node, began) =
                (self.for_call(Account::of_node(&self.info.budget), Caller::default()), Instant::now());
            let mut measured = Vec::new();
            // After a timeout or a failure, the parts that were found so far are used (invariant 2).
            _ = timeout(TIME_MAX, node.measure_largest(&mut measured)).await;
            measured.sort_by_key(|part| Reverse(part.bytes));
            (*parts, *current_until) = (measured, Some(Instant::now() + REUSE_FACTOR * began.elapsed()));
        }
        let may_read = |part: &&v1::Usage| match part.collection.as_str() {
            "" => caller.may(Permission::Read(part.folder.as_bytes())),
            name => caller.may(Permission::ReadIn(&Key::new(name.as_bytes()), Scope::All)),
        };
        parts.iter().filter(may_read).take(NAMED_MAX).cloned().collect()
    }

    /// Adds the parts as it finds them. Returns `None` if the ring has not answered.
    async fn measure_largest(&self, parts: &mut Vec<v1::Usage>) -> Option<()> {
        let Reply::Collections(listed) = self.handle.request(Request::ListCollections).await.ok()? else {
            return None;
        };
        let mut total_bytes: u64 = listed.collections.iter().map(|collection| collection.data_bytes).sum();
        // Without a delimiter there are no folders, so this adds up all plain keys.
        self.measure_folders("", "", |_, usage| total_bytes += usage.bytes).await?;
        let bytes_min = (total_bytes / SHARE_DIVISOR).max(1);
        for c in listed.collections.iter().filter(|collection| collection.data_bytes >= bytes_min) {
            parts.push(to_proto(&text(&c.name), &Key::new(b""), Usage { keys: c.keys, bytes: c.data_bytes }));
        }
        let mut prefix = String::new();
        for _ in 0..DEPTH_MAX {
            let first = parts.len();
            self.measure_folders(&prefix, "/", |folder, usage| {
                // Below the top, the keys in no folder are named as part of their parent.
                if usage.bytes >= bytes_min && (prefix.is_empty() || !folder.as_bytes().is_empty()) {
                    parts.push(to_proto("", folder, usage));
                }
            })
            .await?;
            let is_most = |part: &&v1::Usage| part.bytes > total_bytes / 2 && !part.folder.is_empty();
            let Some(most) = parts[first..].iter().find(is_most) else { break };
            prefix = most.folder.clone();
        }
        Some(())
    }

    /// Passes each folder of plain keys to `visit` once, and then the keys in no folder with the empty name.
    async fn measure_folders(
        &self,
        prefix: &str,
        delimiter: &str,
        mut visit: impl FnMut(&Key, Usage),
    ) -> Option<()> {
        let (prefix, delimiter) = (prefix.to_owned(), delimiter.to_owned());
        let mut query =
            ScanQuery { prefix, delimiter, shows: Shows::Usage, limit: usize::MAX, ..ScanQuery::default() };
        // `loose` adds up the keys in no folder. `last` is the latest folder, which the next page may
        // continue.
        let (mut loose, mut last) = (Usage::default(), None::<(Key, Usage)>);
        loop {
            let page = self.scan(&query).await.ok()?;
            loose.add(page.loose);
            for (folder, usage) in &page.usage {
                if let Some((name, sum)) = last.take_if(|(name, _)| name != folder) {
                    visit(&name, sum);
                }
                last.get_or_insert_with(|| (folder.clone(), Usage::default())).1.add(*usage);
            }
            query.page = page.next;
            if query.page.is_none() {
                last.into_iter().chain([(Key::new(b""), loose)]).for_each(|(name, sum)| visit(&name, sum));
                return Some(());
            }
        }
    }
}
