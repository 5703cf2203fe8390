//! Lists, finds and counts plain keys or those of a collection, one page at a time.
//!
//! Invariant: only one page is held, so memory does not depend on the number of keys.

use super::{Keys, Kind, Listed, Listing};
use crate::attempts::Effect;
use crate::channel::Channel;
use crate::find::Document;
use crate::hedge::Retry;
use crate::plain_keys::LISTING_HEDGE_DELAY;
use crate::route::Target;
use crate::stale::{self, Stale};
use crate::v1::{self, FindPlan};
use crate::{Detail, Error};
use errors::Diagnostic;
use proto::methods::documents::PAGE;
use std::collections::BTreeSet;
use std::time::Duration;

/// The page sizes. A page of plain keys costs a read of every partition, so it is larger.
const COLLECTION_PAGE_KEYS: u64 = 1000;
const PLAIN_PAGE_KEYS: u64 = 10_000;

/// One page of keys and folders; see [`Keys::page`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ListedPage {
    /// The keys that are in no folder, in the requested order.
    pub keys: Vec<Listed>,
    /// The folders, in the requested order. Each ends with the delimiter.
    pub folders: Vec<String>,
    /// The token of the next page, unless this is the last.
    pub next_token: Option<Vec<u8>>,
    /// The revision at which a collection was read. All pages of one chain of tokens have the same.
    pub revision: u64,
    /// Which indexes were used, and how many keys were read.
    pub plan: FindPlan,
    /// As [`Pages::age`].
    pub age: Option<Duration>,
    /// As [`Pages::missing_partitions`].
    pub missing_partitions: BTreeSet<u32>,
    /// As [`Pages::undecided_keys`].
    pub undecided_keys: BTreeSet<String>,
}

/// A listing in progress; see [`Keys::pages`].
#[derive(Debug)]
pub struct Pages<'a> {
    keys: Keys,
    listing: Listing<'a>,
    /// The token of the next page.
    token: Vec<u8>,
    keys_left: u64,
    /// With a delimiter, the folders of the page that [`Pages::next`] has returned last, in the requested
    /// order.
    pub folders: Vec<String>,
    /// The sum of the plans of the pages so far.
    pub plan: FindPlan,
    /// The revision of the collection, which its first page fixes.
    pub revision: u64,
    /// After the last page, whether the limit may have left keys out.
    pub is_more: bool,
    /// The age of the oldest replica that a stale read has used, if it is known.
    pub age: Option<Duration>,
    /// In a stale or partial read of plain keys, the number of partitions that could not be read. Their keys
    /// are missing.
    pub partitions_missing: u32,
    /// Which partitions those are.
    pub missing_partitions: BTreeSet<u32>,
    /// In a partial read, the keys that are left out because a transaction has locked them, and its outcome
    /// could not be learned.
    pub undecided_keys: BTreeSet<String>,
}

impl Keys {
    /// Lists keys in byte order. A collection is read at one revision, and plain keys at one instant only in
    /// a snapshot.
    ///
    /// A stale listing of plain keys without a limit on the age is partial too.
    pub fn pages<'a>(&self, mut listing: Listing<'a>) -> Pages<'a> {
        listing.is_partial |= listing.is_stale && listing.age_max.is_none();
        self.pager(listing, &[])
    }

    pub(super) fn pager<'a>(&self, listing: Listing<'a>, token: &[u8]) -> Pages<'a> {
        Pages {
            keys: self.clone(),
            listing,
            token: token.to_vec(),
            keys_left: listing.limit.unwrap_or(u64::MAX).max(1),
            folders: Vec::new(),
            plan: FindPlan::default(),
            revision: listing.revision,
            is_more: true,
            age: Some(Duration::ZERO),
            partitions_missing: 0,
            missing_partitions: BTreeSet::new(),
            undecided_keys: BTreeSet::new(),
        }
    }

    /// Reads one page: the first, or the one with this token.
    ///
    /// The listing's limit is that of the page. It counts keys and folders, is at most 10,000, and by
    /// default 1000. A page is shorter only if it is the last, has reached about 1 MiB or has taken a second.
    ///
    /// ```no_run
    /// use client::{Client, Listing};
    ///
    /// # async fn example(kv: Client, token: Option<&[u8]>) -> Result<(), client::Error> {
    /// let mut listing = Listing::prefix("docs/");
    /// (listing.delimiter, listing.limit) = ("/", Some(100));
    /// let page = kv.keys(Some("acme")).page(listing, token).await?;
    /// println!("{} files in {:?}, and more: {}", page.keys.len(), page.folders, page.next_token.is_some());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn page(&self, listing: Listing<'_>, token: Option<&[u8]>) -> Result<ListedPage, Error> {
        let mut pages = self.pager(listing, token.unwrap_or_default());
        // The limit 0 asks for the node's default.
        let keys = pages.read_keys(listing.limit.map_or(0, |limit| limit.max(1))).await?;
        let Pages {
            token, folders, plan, revision, is_more, age, missing_partitions, undecided_keys, ..
        } = pages;
        let next_token = is_more.then_some(token);
        Ok(ListedPage { keys, folders, next_token, revision, plan, age, missing_partitions, undecided_keys })
    }

    /// Counts the keys and folders of a listing, whatever its limit. The count is never partial, because it
    /// could not say what it lacks; [`Pages::count`] can.
    ///
    /// A collection is counted at one revision, and plain keys at one instant only in a snapshot.
    pub async fn count(&self, listing: Listing<'_>) -> Result<u64, Error> {
        self.pager(Listing { is_partial: false, ..listing }, &[]).count().await
    }

    /// A document as a key of this kind.
    fn listed(&self, mut document: Document) -> Listed {
        match self.0 {
            Kind::Collection(_) => Listed::Item(document.into()),
            Kind::Plain(_) => {
                let value = document.value.take();
                Listed::Plain(document.into(), value)
            }
        }
    }

    /// Returns the response, and the endpoint that has sent it. A stale read is *hedged*: it also goes to
    /// another node after a delay, which is longer if the page may take much work.
    async fn call_page(&self, request: &v1::PageRequest) -> Result<(v1::PageResponse, String), Error> {
        let (client, target, hedge_delay) = match &self.0 {
            // The node would take an empty name for the plain keys.
            Kind::Collection(c) if c.name().is_empty() => {
                let (message, cause) = ("the request is malformed", "the name of the collection is empty");
                let report = Diagnostic::new(errors::REQUEST_MALFORMED, message, cause, "name a collection");
                return Err(Error::Rejected(Detail::of(report, "the client")));
            }
            Kind::Plain(client) => (client, Target::Near, LISTING_HEDGE_DELAY),
            Kind::Collection(c)
                if request.filter.is_some() || request.usage || !request.order_by.is_empty() =>
            {
                (&c.client, Target::Leader(c.name()), LISTING_HEDGE_DELAY)
            }
            Kind::Collection(c) => (&c.client, Target::Leader(c.name()), stale::HEDGE_DELAY),
        };
        let call = |channel: Channel| channel.unary::<v1::PageResponse>(PAGE, request);
        let (page, node) = match request.stale {
            Some(_) => client.hedge(hedge_delay, Retry::UntilResponse, target, Effect::Read, call).await?,
            // `true` marks the call as a read, which is safe to repeat.
            None => client.run(target, true, call).await?,
        };
        // A node of 0.9 ignores these options. It also ignores `stale` and `partial`, but its current and
        // whole page is a valid answer to those.
        if !page.confirms_options
            && (request.usage || !request.before.is_empty() || !request.order_by.is_empty())
        {
            return Err(Error::unknown_listing_option(&node.address));
        }
        Ok((page, node.address.clone()))
    }
}

impl Pages<'_> {
    /// Skips to the page with this token, which an equal listing has returned.
    pub fn starting_at(self, token: &[u8]) -> Self {
        Self { token: token.to_vec(), ..self }
    }

    /// The token of the next page, unless the last one was read.
    pub fn next_token(&self) -> Option<&[u8]> {
        self.is_more.then_some(&self.token)
    }

    /// The sizes of the next page's folders and keys, or `None` at the end. The limit counts only the
    /// folders.
    pub(super) async fn next_usage(&mut self) -> Result<Option<Vec<v1::Usage>>, Error> {
        if !self.is_more {
            return Ok(None);
        }
        let limit = u32::try_from(self.keys_left).unwrap_or(u32::MAX);
        let (mut page, _) =
            self.keys.call_page(&v1::PageRequest { usage: true, limit, ..self.request() }).await?;
        let parts = core::mem::take(&mut page.usage);
        self.pass(page);
        Ok(Some(parts))
    }

    /// The next keys, which may be none, or `None` at the end. After an error, the next call tries the same
    /// page again.
    pub async fn next(&mut self) -> Result<Option<Vec<Listed>>, Error> {
        if !self.is_more || self.keys_left == 0 {
            return Ok(None);
        }
        let page_keys = if let Kind::Plain(_) = self.keys.0 { PLAIN_PAGE_KEYS } else { COLLECTION_PAGE_KEYS };
        self.read_keys(self.keys_left.min(page_keys)).await.map(Some)
    }

    /// Counts the keys and folders that [`Pages::next`] has not returned, whatever the limit, and so ends the
    /// listing. After an error, start again with a new one.
    pub async fn count(&mut self) -> Result<u64, Error> {
        let mut count = 0;
        while self.is_more {
            let request = v1::PageRequest { shows: v1::Shows::Count.into(), ..self.request() };
            let (page, _) = self.keys.call_page(&request).await?;
            count += page.count;
            self.pass(page);
        }
        Ok(count)
    }

    fn request(&self) -> v1::PageRequest {
        let collection = if let Kind::Collection(collection) = &self.keys.0 { collection.name() } else { "" };
        v1::PageRequest { page: self.token.clone().into(), ..self.listing.request(collection) }
    }

    async fn read_keys(&mut self, limit: u64) -> Result<Vec<Listed>, Error> {
        let request = v1::PageRequest { limit: u32::try_from(limit).unwrap_or(u32::MAX), ..self.request() };
        let (mut page, endpoint) = self.keys.call_page(&request).await?;
        let listed = |document| Document::of(document, &endpoint).map(|document| self.keys.listed(document));
        let keys: Vec<_> =
            core::mem::take(&mut page.documents).into_iter().map(listed).collect::<Result<_, _>>()?;
        self.keys_left = self.keys_left.saturating_sub(ring::to_u64(keys.len() + page.folders.len()));
        self.pass(page);
        Ok(keys)
    }

    /// Moves on to the next page, and notes all that this one has said beside its keys.
    fn pass(&mut self, page: v1::PageResponse) {
        (self.token, self.is_more) = (page.next_page.to_vec(), !page.next_page.is_empty());
        (self.folders, self.revision) = (page.folders, page.revision);
        self.age = self.age.zip(Stale::of((), page.stale).age).map(|(a, b)| a.max(b));
        self.missing_partitions.extend(page.missing_partitions);
        self.partitions_missing = u32::try_from(self.missing_partitions.len()).unwrap_or(u32::MAX);
        self.undecided_keys.extend(page.undecided_keys);
        let (all, plan) = (&mut self.plan, page.plan.unwrap_or_default());
        all.keys_read += plan.keys_read;
        all.indexed_reads += plan.indexed_reads;
        all.scans += plan.scans;
        all.indexes.extend(plan.indexes);
        all.indexes.sort();
        all.indexes.dedup();
    }
}
