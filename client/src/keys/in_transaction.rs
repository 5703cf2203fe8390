//! Lists and counts keys of either kind in a transaction.

use crate::error::{Error, THE_CLIENT};
use crate::{Entry, Listing, Transaction};
use proto::client_api::value_from_wire;
use proto::v1::{ItemRange, ItemRangeResult, RangeItem};

/// The most keys that a node returns in one call.
const PAGE_KEYS_MAX: u32 = 10_000;

impl Transaction {
    /// Counts the keys that have a prefix, with the transaction's own writes. If another client changes that
    /// number before the commit, the transaction runs again. For plain keys, it runs again after any write of
    /// a key with the prefix.
    ///
    /// ```no_run
    /// # async fn example(kv: client::Client) -> Result<(), client::Error> {
    /// let is_booked = kv.transaction(|tx| async move {
    ///     let has_room = tx.count("booking/").await? < 100;
    ///     if has_room {
    ///         tx.put("booking/ann", &client::Value::string("confirmed")).await?;
    ///     }
    ///     Ok(has_room)
    /// });
    /// println!("{}", is_booked.await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn count(&self, prefix: &str) -> Result<u64, Error> {
        self.count_range(Listing::prefix(prefix)).await
    }

    /// Lists up to `limit` keys that have a prefix and follow the key `after`, in byte order and with the
    /// transaction's own writes. If another client changes the result before the commit, for example by
    /// creating a key, the transaction runs again.
    pub async fn ls(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: Option<usize>,
    ) -> Result<Vec<(String, Entry)>, Error> {
        self.ls_range(listing_of(prefix, after, limit)).await
    }

    /// Like [`Transaction::ls`], without the values.
    pub async fn ls_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: Option<usize>,
    ) -> Result<Vec<String>, Error> {
        self.ls_range_keys(listing_of(prefix, after, limit)).await
    }

    /// Like [`Transaction::ls`], for a listing with a prefix, bounds, a direction, a filter and a limit. It
    /// ignores `has_values`, and refuses any other option.
    pub async fn ls_range(&self, listing: Listing<'_>) -> Result<Vec<(String, Entry)>, Error> {
        let entry = |RangeItem { key, value, version }| match value_from_wire(value) {
            Ok(value) => Ok((key, Entry { value, version })),
            Err(e) => Err(Error::malformed_response("the server", &e.to_string())),
        };
        self.list(listing, false).await?.into_iter().map(entry).collect()
    }

    /// Like [`Transaction::ls_range`], without the values.
    pub async fn ls_range_keys(&self, listing: Listing<'_>) -> Result<Vec<String>, Error> {
        Ok(self.list(listing, true).await?.into_iter().map(|item| item.key).collect())
    }

    /// Like [`Transaction::count`], with the options of [`Transaction::ls_range`]. It ignores the limit.
    pub async fn count_range(&self, listing: Listing<'_>) -> Result<u64, Error> {
        Ok(self.page(ItemRange { count_only: true, ..range_of(listing)? }).await?.count)
    }

    async fn list(&self, listing: Listing<'_>, keys_only: bool) -> Result<Vec<RangeItem>, Error> {
        let (mut items, mut range) = (Vec::new(), ItemRange { keys_only, ..range_of(listing)? });
        let mut left = listing.limit.unwrap_or(u64::MAX);
        while left > 0 {
            range.limit = u32::try_from(left).unwrap_or(u32::MAX).min(PAGE_KEYS_MAX);
            let page = self.page(range.clone()).await?;
            left = if page.is_more { left.saturating_sub(ring::to_u64(page.items.len())) } else { 0 };
            let Some(last) = page.items.last() else { break };
            range.after.clone_from(&last.key);
            items.extend(page.items);
        }
        Ok(items)
    }

    async fn page(&self, range: ItemRange) -> Result<ItemRangeResult, Error> {
        // Release 0.9 ignores these options and does not set `confirms_options`, so its result would be
        // wrong.
        let has_new_option = range.reverse || !range.before.is_empty() || range.filter.is_some();
        let page = self.read_range(range).await?;
        if has_new_option && !page.confirms_options {
            return Err(Error::unknown_listing_option(THE_CLIENT));
        }
        Ok(page)
    }
}

fn listing_of<'a>(prefix: &'a str, after: Option<&'a str>, limit: Option<usize>) -> Listing<'a> {
    Listing { prefix, after: after.unwrap_or_default(), limit: limit.map(ring::to_u64), ..Listing::default() }
}

fn range_of(listing: Listing<'_>) -> Result<ItemRange, Error> {
    let others = [
        ("delimiter", !listing.delimiter.is_empty()),
        ("order_by", !listing.order_by.is_empty()),
        ("revision", listing.revision != 0),
        ("snapshot", listing.snapshot.is_some()),
        ("is_stale", listing.is_stale),
        ("is_partial", listing.is_partial),
    ];
    if let Some((name, _)) = others.into_iter().find(|(_, is_set)| *is_set) {
        return Err(Error::misuse(
            "a transaction cannot list with this option",
            format!("the listing has '{name}'"),
            "use only the prefix, the bounds, the direction, the filter and the limit, or list outside the transaction",
        ));
    }
    Ok(ItemRange {
        prefix: listing.prefix.to_owned(),
        after: listing.after.to_owned(),
        before: listing.before.to_owned(),
        reverse: listing.is_reversed,
        filter: listing.filter.map(|filter| filter.0.clone()),
        ..ItemRange::default()
    })
}
