//! Reads one page of a listing for a program that shows it, and counts keys.

use super::{Keys, Kind, Listed, Listing};
use crate::find::{Document, documents};
use crate::route::Target;
use crate::{Error, v1};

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
    pub plan: v1::FindPlan,
}

impl Keys {
    /// Reads one page: the first, or the one with this token.
    ///
    /// The listing's limit is that of the page. It counts keys and folders, is at most 10,000, and by default 1000. A page is
    /// shorter only if it is the last, has reached about 1 MiB or has taken a second. It is neither stale nor partial.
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
        let shows = if listing.has_values { v1::Shows::All } else { v1::Shows::Keys };
        let (answer, endpoint) = self.read_page(listing, shows, token.unwrap_or_default()).await?;
        let v1::PageResponse { documents, folders, next_page, revision, plan, count: _ } = answer;
        let listed = |document| Document::of(document, &endpoint).map(|document| self.listed(document));
        Ok(ListedPage {
            keys: documents.into_iter().map(listed).collect::<Result<_, Error>>()?,
            folders,
            next_token: (!next_page.is_empty()).then(|| next_page.to_vec()),
            revision,
            plan: plan.unwrap_or_default(),
        })
    }

    /// Counts the keys of a listing, whatever its limit.
    ///
    /// A collection is counted at one revision, and plain keys at one instant only in a snapshot. Without a filter, counting in a
    /// collection takes one short step. Counting plain keys costs as much as listing them.
    pub async fn count(&self, listing: Listing<'_>) -> Result<u64, Error> {
        let (mut count, mut token) = (0, Vec::new());
        loop {
            let (answer, _) = self.read_page(listing, v1::Shows::Count, &token).await?;
            count += answer.count;
            if answer.next_page.is_empty() {
                return Ok(count);
            }
            token = answer.next_page.to_vec();
        }
    }

    /// A document as a key of this kind.
    pub(super) fn listed(&self, mut document: Document) -> Listed {
        match self.0 {
            Kind::Collection(_) => Listed::Item(document.into()),
            Kind::Plain(_) => {
                let value = document.value.take();
                Listed::Plain(document.into(), value)
            }
        }
    }

    /// Returns the response, and the endpoint that has sent it.
    async fn read_page(
        &self,
        listing: Listing<'_>,
        shows: v1::Shows,
        token: &[u8],
    ) -> Result<(v1::PageResponse, String), Error> {
        let (client, collection, snapshot) = match &self.0 {
            Kind::Plain(client) => (client, "", listing.snapshot),
            Kind::Collection(collection) => (&collection.client, collection.name(), None),
        };
        let request = &v1::PageRequest {
            collection: collection.to_owned(),
            prefix: listing.prefix.to_owned(),
            filter: listing.filter.map(|filter| filter.0.clone()),
            limit: listing.limit.map_or(0, |limit| u32::try_from(limit.max(1)).unwrap_or(u32::MAX)),
            page: token.to_vec().into(),
            after: listing.after.to_owned(),
            delimiter: listing.delimiter.to_owned(),
            shows: shows.into(),
            reverse: listing.is_reversed,
            revision: listing.revision,
            snapshot: snapshot.map(|snapshot| snapshot.id.clone()).unwrap_or_default(),
        };
        let call = |channel| async move { documents(channel).page(request.clone()).await };
        let target = if collection.is_empty() { Target::Near } else { Target::Leader(collection) };
        let (answer, node) = client.run(target, true, call).await?;
        Ok((answer.into_inner(), node.address.clone()))
    }
}
