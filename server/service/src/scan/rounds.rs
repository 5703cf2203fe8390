//! Reads one *round* of a scan: the first matches of a collection, or of all partitions. For plain keys, that
//! takes a sweep, and then one read for each partition that the sweep has missed.
//!
//! In the nested results here, the outer error ends the scan. The inner `Failure` concerns only one
//! partition, which a *partial* scan may leave out and report as missing.
//!
//! Invariant: a partition that was not read is an error, unless the scan is partial and names it.

use super::{Page, ScanQuery};
use crate::Api;
use crate::collections::{CollectionError, NARROW_KEYS_MAX, Stale};
use crate::error::{collection_error, unexpected};
use crate::plain_keys::{PAGE_BYTES_MAX, listing_failure};
use auth::Caller;
use futures_util::stream::{FuturesUnordered, StreamExt};
use messages::page_merge::PageMerge;
use messages::partition_set::PartitionSet;
use messages::scan::{At, Scan, ScanPage, ScanSpace, Shows};
use messages::stale::older;
use messages::sweep::Swept;
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use ring::{PartitionId, to_u64};
use runtime::budget::Work;
use std::collections::BTreeMap;
use store::Key;
use store::collection::PageBudget;
use tokio::time::{Instant, timeout_at};

/// How many partitions are read at once, and the size at which the page of each ends.
const READS_MAX: usize = 256;
const PARTITION_BYTES_MAX: usize = 8 << 10;
/// The most keys of one partition that a round of a count visits.
const COUNTED_KEYS_MAX: u64 = 1000;

/// The result of `read`, or `None` if there is a deadline and it has passed.
pub(super) async fn until<T>(deadline: Option<Instant>, read: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, read).await.ok(),
        None => Some(read.await),
    }
}

impl Api {
    /// Reads one round. It adds the age and the missing partitions to `page`.
    pub(super) async fn read_round(
        &self,
        query: &ScanQuery,
        scan: &Scan,
        page: &mut Page,
    ) -> Result<ScanPage, ApiError> {
        if let Some(name) = scan.collection() {
            let read = self.read_single(scan.clone()).await?;
            let read = read.map_err(|failure| collection_error(name, CollectionError::Failure(failure)))?;
            page.age = older(page.age, read.age);
            return Ok(read.value);
        }
        let began = Instant::now();
        let swept = self.sweep(scan.clone(), &query.prefix).await?;
        page.age = older(page.age, swept.age);
        if swept.missing.is_empty() {
            return Ok(swept.page);
        }
        let partitions = swept.partitions;
        let merged = Box::pin(self.read_missing(query, scan, swept, page)).await?;
        // Without any partition, an empty page would look like an answer.
        if page.missing.iter().count() >= partitions {
            return Err(listing_failure(&Failure::Unavailable { waited: began.elapsed() }, &query.prefix));
        }
        Ok(merged)
    }

    /// Merges the partitions that a sweep has missed into its page.
    async fn read_missing(
        &self,
        query: &ScanQuery,
        scan: &Scan,
        swept: Swept,
        page: &mut Page,
    ) -> Result<ScanPage, ApiError> {
        let Swept { missing: mut unread, partitions, .. } = swept;
        let mut merge = PageMerge::new(scan.clone());
        merge.add(swept.page);
        let (mut deadline, mut reads_max) = (None, READS_MAX);
        if let Some(skipped) = &query.partial {
            // A partial scan gives up on the partitions that it was told to skip, and on those without a
            // quorum. A stale read still tries the latter, because they may have a replica.
            let lost =
                if scan.at == At::Current { self.lost_partitions().await? } else { PartitionSet::default() };
            let given_up = unread.iter().filter(|id| skipped.contains(*id) || lost.contains(*id));
            given_up.for_each(|id| page.missing.insert(id));
            unread.subtract(&page.missing);
        }
        if query.partial.is_some() && scan.at == At::Current {
            // All are asked at once, so that the page waits only once for those that do not answer.
            (deadline, reads_max) = (Some(self.partial_deadline()), partitions);
        }
        // More reads at once share the same memory.
        let bytes_max =
            (PARTITION_BYTES_MAX / reads_max.div_ceil(READS_MAX)).max(PAGE_BYTES_MAX / partitions);
        let budget = PageBudget { bytes_max: to_u64(bytes_max), ..merge.partition_budget(partitions) };
        let may_miss = query.partial.is_some();
        let (mut unread, mut reads) = (unread.iter().collect::<Vec<_>>(), FuturesUnordered::new());
        loop {
            while reads.len() < reads_max
                && let Some(id) = unread.pop()
            {
                let scan = Scan { space: ScanSpace::Partition(id), budget, ..merge.scan().clone() };
                reads.push(async move { (id, until(deadline, self.read_single(scan)).await) });
            }
            let Some((id, read)) = reads.next().await else { return Ok(merge.finish()) };
            match read.transpose()? {
                Some(Ok(read)) => {
                    page.age = older(page.age, read.age);
                    merge.add(read.value);
                }
                Some(Err(Failure::Unavailable { .. } | Failure::TooStale { .. })) if may_miss => {
                    page.missing.insert(id)
                }
                Some(Err(failure)) => return Err(listing_failure(&failure, &query.prefix)),
                // The deadline has passed, which only a partial scan has.
                None => page.missing.insert(id),
            }
        }
    }

    /// Reads one partition or collection.
    async fn read_single(&self, scan: Scan) -> Result<Result<Stale<ScanPage>, Failure>, ApiError> {
        // A read of many keys of a collection waits for a *slot*, which limits how many run at once.
        let slot = match scan.collection() {
            Some(name) if !scan.is_search() && scan.budget.keys_max > NARROW_KEYS_MAX => {
                let slot = self.collections().enter_for(Work::Page, name, scan.at != At::Current).await;
                Some(slot.map_err(|error| collection_error(name, error))?)
            }
            Some(_) | None => None,
        };
        let read = self.request_page(scan.clone()).await?;
        drop(slot);
        match read {
            // The ring's feature level lacks this kind of scan, so older requests have to serve it.
            Err(Failure::UpgradeNotFinished) => Box::pin(self.read_as_previous_release(&scan)).await,
            Ok(first) if first.value.unsearched.is_some() => Box::pin(self.finish_search(scan, first)).await,
            read => Ok(read),
        }
    }

    /// Completes a scan in the order of a field, if the replica lacks the index for it. The replica then
    /// searches only a part of the span in each request, and says in `unsearched` where the rest begins.
    async fn finish_search(
        &self,
        mut scan: Scan,
        mut read: Stale<ScanPage>,
    ) -> Result<Result<Stale<ScanPage>, Failure>, ApiError> {
        let (revision, mut age) = (read.value.revision, read.age);
        if let ScanSpace::Collection { revision: fixed, .. } = &mut scan.space {
            *fixed = revision;
        }
        let mut merge = PageMerge::new(scan);
        loop {
            let unsearched = read.value.unsearched.take();
            merge.add(read.value);
            let Some(from) = unsearched else {
                return Ok(Ok(Stale { value: ScanPage { revision, ..merge.finish() }, age }));
            };
            let mut rest = merge.scan().clone();
            rest.span.start_at(&from);
            read = match self.request_page(rest).await? {
                Ok(read) => read,
                Err(failure) => return Ok(Err(failure)),
            };
            age = older(age, read.age);
        }
    }

    /// Submits a scan of one key, partition or collection.
    pub(super) async fn request_page(
        &self,
        scan: Scan,
    ) -> Result<Result<Stale<ScanPage>, Failure>, ApiError> {
        let name = scan.collection().cloned().unwrap_or_else(|| Key::new(b""));
        let Stale { value: reply, age } = self.request_with_age(Request::ScanKeys(Box::new(scan))).await?;
        if let Reply::Found(page) = reply {
            Ok(Ok(Stale { value: (*page).map_err(|error| collection_error(&name, error.into()))?, age }))
        } else if let Reply::Failed(failure) = reply {
            Ok(Err(failure))
        } else {
            Err(unexpected(&reply))
        }
    }

    /// The bound at which a round ends that counts plain keys by visiting them.
    ///
    /// Counts can be added up only if all partitions stop at the same bound, so it has to be chosen
    /// beforehand. A short stale read of partition 0 chooses it. Keys are hashed, so each of the other
    /// partitions has about as many keys before that bound. `None` if the round needs no bound, or that read
    /// fails.
    pub(super) async fn end_of_count(&self, scan: &Scan) -> Option<Key> {
        if scan.space != ScanSpace::Plain || !scan.shows.has_sums() || scan.sums_subtrees() {
            return None;
        }
        let budget = PageBudget { keys_max: COUNTED_KEYS_MAX, ..scan.budget };
        let space = ScanSpace::Partition(PartitionId(0));
        let sample = Scan {
            space,
            folders: None,
            shows: Shows::Keys,
            at: At::Stale(None),
            budget,
            role: None,
            ..scan.clone()
        };
        Box::pin(self.request_page(sample)).await.ok()?.ok()?.value.next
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

    /// When a partial scan gives up on the reads that begin now. It may wait twice, and still has to answer
    /// in time.
    pub(super) fn partial_deadline(&self) -> Instant {
        Instant::now() + self.info().settings.core.operation_deadline / 2
    }
}
