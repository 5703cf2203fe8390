//! Lists and counts the keys of a collection in a transaction.

use super::handle::Transaction;
use crate::Entry;
use crate::error::Error;
use proto::client_api::value_from_wire;
use proto::v1::{ItemRange, RangeItem};

/// The most keys that a node returns in one call.
const PAGE_KEYS_MAX: u32 = 10_000;

impl Transaction {
    /// Counts the keys of this handle's collection that have a prefix, with the transaction's own writes. If another client changes
    /// that number before the commit, the transaction runs again.
    ///
    /// ```no_run
    /// # async fn example(kv: client::Client) -> Result<(), client::Error> {
    /// let concert = kv.collection("concert");
    /// let is_booked = concert.transaction(|tx| async move {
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
        let range = ItemRange { prefix: prefix.to_owned(), count_only: true, ..ItemRange::default() };
        Ok(self.read_range(range).await?.count)
    }

    /// Lists up to `limit` keys of this handle's collection that have a prefix and follow the key `after`, in byte order and with
    /// the transaction's own writes. If another client changes the result before the commit, for example by creating a key, the
    /// transaction runs again.
    pub async fn ls(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: Option<usize>,
    ) -> Result<Vec<(String, Entry)>, Error> {
        let entry = |RangeItem { key, value, version }| match value_from_wire(value) {
            Ok(value) => Ok((key, Entry { value, version })),
            Err(e) => Err(Error::malformed_response("the server", &e.to_string())),
        };
        self.list(prefix, after, limit, false).await?.into_iter().map(entry).collect()
    }

    /// Like [`Transaction::ls`], without the values.
    pub async fn ls_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: Option<usize>,
    ) -> Result<Vec<String>, Error> {
        Ok(self.list(prefix, after, limit, true).await?.into_iter().map(|item| item.key).collect())
    }

    async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: Option<usize>,
        keys_only: bool,
    ) -> Result<Vec<RangeItem>, Error> {
        let (mut items, limit) = (Vec::<RangeItem>::new(), limit.unwrap_or(usize::MAX));
        while items.len() < limit {
            let range = ItemRange {
                prefix: prefix.to_owned(),
                after: items.last().map(|last| last.key.as_str()).or(after).unwrap_or_default().to_owned(),
                limit: u32::try_from(limit - items.len()).unwrap_or(u32::MAX).min(PAGE_KEYS_MAX),
                keys_only,
                ..ItemRange::default()
            };
            let page = self.read_range(range).await?;
            items.extend(page.items);
            if !page.is_more {
                break;
            }
        }
        Ok(items)
    }
}
