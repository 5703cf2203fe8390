//! Lists plain keys in order.
//!
//! Plain keys are spread over all partitions by their hash. A page therefore merges the first few keys of each partition.
//! A sweep reads most of them with one request to each node. A stale read sweeps this node's replicas instead. The others are read one by one.
//!
//! Invariants:
//! 1. A key that exists throughout a linearizable listing is listed exactly once, and one that is absent throughout is not.
//!    A partial listing may instead name the key as undecided, or its partition as missing.
//! 2. The work, messages and memory of a page do not depend on the number of keys in the ring.
//! 3. The ring is asked only for prefixes that the caller may read, so not even the end of a page reveals another key.
//!
//! Source: `docs/design/reads.md`, "Listing plain keys".

use super::{LOCKED_READS_MAX, PAGE_BYTES_MAX, PARTITION_BYTES_MAX, READS_MAX, listing_failure, page_keys};
use crate::Api;
use crate::collections::Stale;
use crate::convert::to_u32;
use crate::error::unexpected;
use auth::Caller;
use core::time::Duration;
use futures_util::stream::{self, StreamExt};
use messages::find::Found;
use messages::keys::{KeyInfo, KeyPage, KeyQuery};
use messages::page_merge::PageMerge;
use messages::partition_set::PartitionSet;
use messages::stale::Staleness;
use messages::sweep::{LOCAL_SWEEP_PARTS, LocalSweep, SweepPage, SweepQuery, SweepTarget};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use std::collections::BTreeMap;
use store::Key;
use store::collection::PageBudget;
use tokio::time::{Instant, timeout_at};

/// Asks for one page of plain keys.
#[derive(Clone, Debug, Default)]
pub struct PlainListing<'a> {
    /// Only the keys with this prefix.
    pub prefix: &'a str,
    /// The last key of the previous page.
    pub after: Option<&'a str>,
    /// The most keys; 0 is the default.
    pub limit: usize,
    /// Makes it a stale read.
    pub staleness: Option<Staleness>,
    /// Whether the order is descending.
    pub is_reversed: bool,
    /// If set, partitions without a quorum are left out. Those in the set are not waited for.
    pub skipped: Option<PartitionSet>,
}

/// A plain key without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainKey {
    /// The key.
    pub key: String,
    /// Its version.
    pub version: u64,
    /// The encoded size of its value.
    pub value_bytes: u64,
    /// Its remaining TTL, if it has one. A stale read gives an upper bound.
    pub ttl: Option<Duration>,
}

/// One page of plain keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainKeyPage {
    /// The keys, in the requested order.
    pub keys: Vec<PlainKey>,
    /// Whether more keys may follow. The page is then not empty.
    pub has_more: bool,
    /// The partitions that a stale or partial read has left out.
    pub missing: PartitionSet,
    /// The locked keys that a partial read has left out, because it could not learn the outcome of their transactions.
    pub undecided: Vec<String>,
}

impl PlainKeyPage {
    /// The number of partitions that were left out.
    pub fn partitions_missing(&self) -> u32 {
        to_u32(self.missing.iter().count())
    }
}

impl PlainListing<'_> {
    /// Whether a key with this prefix can follow the previous page.
    fn may_reach(&self, prefix: &str) -> bool {
        self.after.is_none_or(|after| match self.is_reversed {
            true => prefix < after,
            false => after < prefix || after.starts_with(prefix),
        })
    }
}

/// The higher of two ages. An unknown age exceeds every other.
fn older(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    Some(a?.max(b?))
}

/// The result of `read`, or `None` if there is a deadline and it has passed.
async fn until<T>(deadline: Option<Instant>, read: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, read).await.ok(),
        None => Some(read.await),
    }
}

fn add_swept(merge: &mut PageMerge<KeyInfo>, page: SweepPage) {
    // Without a filter and values, only a lock leaves a key unresolved.
    let keys = page.found.into_iter().map(|Found { item, value_bytes, ttl, is_unresolved }| KeyInfo {
        key: item.key,
        version: item.mod_revision,
        value_bytes,
        value: None,
        ttl,
        is_locked: is_unresolved,
    });
    merge.add(keys.map(|info| (info.key.clone(), info.size_bytes(), info)), page.next);
}

/// Where the partitions are read from.
struct Position {
    prefix: Key,
    after: Option<Key>,
}

/// The partitions that a sweep has not read.
struct Unswept {
    unread: PartitionSet,
    /// The number of all partitions of the ring.
    partitions: usize,
}

impl Api {
    /// Lists the plain keys with a prefix that the caller may read, after the key `after`. A `limit` of 0 is the default.
    pub async fn list_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
        staleness: Option<Staleness>,
    ) -> Result<Stale<PlainKeyPage>, ApiError> {
        self.list_plain_keys(&PlainListing { prefix, after, limit, staleness, ..PlainListing::default() })
            .await
    }

    /// Like [`Api::list_keys`], with all options.
    pub async fn list_plain_keys(&self, listing: &PlainListing<'_>) -> Result<Stale<PlainKeyPage>, ApiError> {
        let mut prefixes = self.readable_prefixes(listing.prefix)?;
        prefixes.retain(|prefix| listing.may_reach(prefix));
        if listing.is_reversed {
            prefixes.reverse();
        }
        let limit = page_keys(listing.limit);
        let _slot = self.begin_listing(listing.prefix, listing.staleness.is_some()).await?;

        let (mut page, mut age, mut bytes) = (PlainKeyPage::default(), Some(Duration::ZERO), 0);
        let mut at =
            Position { prefix: Key::new(b""), after: listing.after.map(|after| Key::new(after.as_bytes())) };
        for prefix in &prefixes {
            at.prefix = Key::new(prefix.as_bytes());
            page.has_more = page.keys.len() >= limit || bytes >= PAGE_BYTES_MAX;
            while !page.has_more {
                let merge =
                    PageMerge::new(limit - page.keys.len(), PAGE_BYTES_MAX).reversed(listing.is_reversed);
                let read = self.merge_partitions(listing, &at, merge, &mut page.missing).await?;
                age = older(age, read.age);
                bytes += read.value.size_bytes();
                at.after = read.value.keys.last().map(|info| info.key.clone()).or(at.after);
                self.add_existing_keys(listing, read.value.keys, &mut page).await?;
                if !read.value.has_more {
                    break;
                }
                // A page that has more must not be empty. If none of the keys has existed after all, the next ones are read.
                page.has_more = !page.keys.is_empty();
            }
            if page.keys.is_empty() {
                (page.has_more, bytes) = (false, 0);
            } else if page.has_more {
                break;
            }
        }
        Ok(Stale { value: page, age })
    }

    /// The partitions that have too few live members for a quorum, as far as this node knows.
    pub(crate) async fn lost_partitions(&self) -> Result<PartitionSet, ApiError> {
        let reply = self.on_behalf_of(Caller::default()).call_core(Request::Ring).await?;
        let Reply::Ring(views) = reply else { return Err(unexpected(&reply)) };
        let lost = views.iter().filter(|view| {
            // A member of a small ring fills several slots.
            let members: BTreeMap<_, _> =
                view.members.iter().map(|(node, is_live)| (node.id, *is_live)).collect();
            2 * members.values().filter(|is_live| **is_live).count() <= members.len()
        });
        Ok(lost.map(|view| view.partition).collect())
    }

    /// When a partial listing gives up on the reads that begin now. It may wait twice, and still has to answer in time.
    fn partial_deadline(&self) -> Instant {
        Instant::now() + self.info().settings.core.operation_deadline / 2
    }

    /// Adds what a sweep finds to the page. Returns the partitions that are left.
    async fn merge_sweep(
        &self,
        listing: &PlainListing<'_>,
        at: &Position,
        merge: &mut PageMerge<KeyInfo>,
    ) -> Result<Stale<Unswept>, ApiError> {
        let (prefix, after) = (at.prefix.clone(), at.after.clone());
        let target = match listing.is_reversed {
            true => SweepTarget::ReverseListing { prefix, after },
            false => SweepTarget::Listing { prefix, after },
        };
        let query = SweepQuery { snapshot: None, target, budget: merge.budget() };
        let Some(Staleness { age_max, .. }) = listing.staleness else {
            let swept = self.sweep(query, listing.prefix).await?;
            add_swept(merge, swept.page);
            let unswept = Unswept { unread: swept.missing, partitions: swept.partitions };
            return Ok(Stale { value: unswept, age: Some(Duration::ZERO) });
        };
        let (mut unread, mut partitions, mut age) = (PartitionSet::default(), 0, Some(Duration::ZERO));
        for part in 0..LOCAL_SWEEP_PARTS {
            let request = Request::LocalSweep(Box::new(LocalSweep { query: query.clone(), part, age_max }));
            let read = self.request_with_age(request).await?;
            if let Reply::Failed(f) = &read.value {
                return Err(listing_failure(f, listing.prefix));
            }
            let Reply::Swept(swept) = read.value else { return Err(unexpected(&read.value)) };
            swept.missing.iter().for_each(|id| unread.insert(id));
            (partitions, age) = (swept.partitions, older(age, read.age));
            add_swept(merge, swept.page);
        }
        Ok(Stale { value: Unswept { unread, partitions }, age })
    }

    /// The first keys of all partitions. Those that a stale or partial read cannot reach are added to `missing`.
    async fn merge_partitions(
        &self,
        listing: &PlainListing<'_>,
        at: &Position,
        mut merge: PageMerge<KeyInfo>,
        missing: &mut PartitionSet,
    ) -> Result<Stale<KeyPage>, ApiError> {
        let (began, staleness) = (Instant::now(), listing.staleness);
        let Stale { value: Unswept { mut unread, partitions }, mut age } =
            self.merge_sweep(listing, at, &mut merge).await?;
        let skipped = listing.skipped.as_ref().filter(|_| staleness.is_none() && !unread.is_empty());
        if let Some(skipped) = skipped {
            let lost = self.lost_partitions().await?;
            for id in unread.iter() {
                if skipped.contains(id) || lost.contains(id) {
                    missing.insert(id);
                }
            }
            unread.subtract(missing);
        }
        // A partial listing asks all at once, so that it waits only once for those that do not answer.
        let (deadline, reads_max) =
            if skipped.is_some() { (Some(self.partial_deadline()), partitions) } else { (None, READS_MAX) };
        // More reads at once share the same memory.
        let bytes_max = PARTITION_BYTES_MAX / ring::to_u64(reads_max.div_ceil(READS_MAX));
        let budget = PageBudget { keys_max: merge.keys_per_partition(partitions), bytes_max };
        let read = |partition| {
            let (prefix, after) = (at.prefix.clone(), at.after.clone());
            let query = match listing.is_reversed {
                true => KeyQuery::ReversePage { partition, prefix, after, budget },
                false => KeyQuery::Page { partition, prefix, after, budget },
            };
            async move { (partition, until(deadline, self.query_keys(query, staleness)).await) }
        };
        let mut reads = stream::iter(unread.iter().collect::<Vec<_>>()).map(read).buffer_unordered(reads_max);
        // A limit on the age is a promise about every key, which a missing partition would break.
        let may_miss = skipped.is_some() || staleness.is_some_and(|s| s.age_max.is_none());
        while let Some((partition, read)) = reads.next().await {
            match read.transpose()? {
                Some(Ok(read)) => {
                    age = older(age, read.age);
                    let end = read.value.end(listing.is_reversed);
                    merge.add(
                        read.value.keys.into_iter().map(|info| (info.key.clone(), info.size_bytes(), info)),
                        end,
                    );
                }
                Some(Err(f)) if !may_miss || !matches!(f, Failure::Unavailable { .. }) => {
                    return Err(listing_failure(&f, listing.prefix));
                }
                Some(Err(_)) | None => missing.insert(partition),
            }
        }
        // Without any partition, an empty page would look like an answer.
        if missing.iter().count() >= partitions {
            return Err(listing_failure(&Failure::Unavailable { waited: began.elapsed() }, listing.prefix));
        }
        let (keys, next) = merge.finish();
        Ok(Stale { value: KeyPage { keys, has_more: next.is_some() }, age })
    }

    /// Leaves out the keys that do not exist after all, and those that no client can name because they are not UTF-8.
    async fn add_existing_keys(
        &self,
        listing: &PlainListing<'_>,
        keys: Vec<KeyInfo>,
        page: &mut PlainKeyPage,
    ) -> Result<(), ApiError> {
        // The outcome of a transaction may be recorded in a missing partition.
        let deadline = (!page.missing.is_empty()).then(|| self.partial_deadline());
        let is_unresolved = |info: &KeyInfo| info.is_locked && listing.staleness.is_none();
        let resolve = |(key, info): (String, KeyInfo)| async move {
            let read = until(deadline, self.read_locked(&key, &info)).await;
            let state = |entry: super::PlainEntry| {
                (entry.version, ring::to_u64(entry.value.as_bytes().len()), entry.ttl.remaining())
            };
            read.map(|read| read.map(|entry| entry.map(state)))
        };
        let named = |info: KeyInfo| Some((core::str::from_utf8(info.key.as_bytes()).ok()?.to_owned(), info));
        let named: Vec<_> = keys.into_iter().filter_map(named).collect();
        let locked: Vec<_> = named.iter().filter(|(_, info)| is_unresolved(info)).cloned().collect();
        let mut reads = stream::iter(locked).map(resolve).buffered(LOCKED_READS_MAX);
        for (key, info) in named {
            let state = if is_unresolved(&info) {
                let Some(read) = reads.next().await.flatten() else {
                    // The deadline has passed before the outcome of the key's transaction was known.
                    page.undecided.push(key);
                    continue;
                };
                read?
            } else if info.version > 0 {
                Some((info.version, info.value_bytes, info.ttl))
            } else {
                // A transaction has locked the key in order to create it, which a stale read does not wait for.
                None
            };
            if let Some((version, value_bytes, ttl)) = state {
                page.keys.push(PlainKey { key, version, value_bytes, ttl });
            }
        }
        Ok(())
    }
}
