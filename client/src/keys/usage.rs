//! Measures the keys of a listing, and each of its folders.

use super::{Keys, Listing, Pages};
use crate::Error;
use std::collections::BTreeMap;

/// The number and the size of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Size {
    /// Their number.
    pub keys: u64,
    /// Their names, their values and 148 bytes for each, as the quota of a collection counts them.
    pub bytes: u64,
}

/// The result of [`Keys::usage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// All keys, including those in no folder.
    pub total: Size,
    /// The folders, whose names end with the delimiter.
    pub folders: BTreeMap<String, Size>,
}

impl Keys {
    /// Measures the keys of a listing and, if it has a delimiter, each folder. The listing's limit is that of
    /// the folders in one call.
    ///
    /// It is as consistent as [`Keys::count`]. The nodes pass a folder in a few steps, unless the listing has
    /// a filter or a snapshot.
    ///
    /// ```no_run
    /// use client::{Client, Listing};
    ///
    /// # async fn example(kv: Client) -> Result<(), client::Error> {
    /// let mut listing = Listing::prefix("tenant/");
    /// listing.delimiter = "/";
    /// for (tenant, size) in kv.keys(None).usage(listing).await?.folders {
    ///     println!("{tenant} has {} keys with {} bytes", size.keys, size.bytes);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn usage(&self, listing: Listing<'_>) -> Result<Usage, Error> {
        self.pager(Listing { is_partial: false, ..listing }, &[]).usage().await
    }
}

impl Pages<'_> {
    /// Measures the keys that [`Pages::next`] has not returned, and so ends the listing. After an error,
    /// start again with a new one.
    pub async fn usage(&mut self) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        while let Some(parts) = self.next_usage().await? {
            for part in parts {
                let folder = if part.folder.is_empty() {
                    None
                } else {
                    Some(usage.folders.entry(part.folder).or_default())
                };
                for size in folder.into_iter().chain([&mut usage.total]) {
                    size.keys = size.keys.saturating_add(part.keys);
                    size.bytes = size.bytes.saturating_add(part.bytes);
                }
            }
        }
        Ok(usage)
    }
}
