//! A path in an S3 bucket as a destination.
//!
//! The empty object `NAME.partial` shows that an upload was begun. It is also the only way to find the parts
//! of an interrupted upload in MinIO, which lists them only by their exact key.
//!
//! Source: Amazon S3 API Reference, and "Amazon S3 multipart upload limits" in the User Guide.

mod account;
mod client;
mod connector;
mod download;
mod failure;
mod key_cache;
mod proxy;
mod server;
mod temporary_key;
#[cfg(test)]
mod tests;
mod upload;
mod xml;

pub(crate) use upload::part_bytes;

use crate::storage::{FILES_MAX, Storage, Upload, partial, too_many_files};
use client::{Call, S3Client};
use config::backup::Location;
use core::ops::Range;
use core::time::Duration;
use errors::Diagnostic;
use rusty_s3::Method;
use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

/// The most pages of one listing. A page has up to `PAGE_KEYS_MAX` keys, but may have fewer or none.
const PAGES_MAX: usize = 5000;
const PAGE_KEYS_MAX: usize = 1000;
/// A search for the first few files may have to pass the delete markers of months, at some 30,000 a second.
const SEARCH_TIMEOUT: Duration = Duration::from_mins(3);

pub(crate) struct S3 {
    client: Arc<S3Client>,
    prefix: String,
}

impl S3 {
    pub(crate) fn new(bucket: &str, prefix: &str, env: &BTreeMap<String, String>) -> Result<S3, Diagnostic> {
        let location = Location::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() };
        Ok(S3 { client: Arc::new(S3Client::new(location, bucket, env)?), prefix: prefix.to_owned() })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The sizes of the first `files_max` files with a prefix. Both ends of `range` are excluded.
    fn first_files(
        &self,
        prefix: &str,
        range: Option<Range<&str>>,
        files_max: usize,
    ) -> Result<BTreeMap<String, u64>, Diagnostic> {
        let (prefix, mut files, mut token) = (self.key(prefix), BTreeMap::new(), None::<String>);
        let (after, page_keys) = (range.as_ref().map(|range| self.key(range.start)), files_max.to_string());
        for _ in 0..PAGES_MAX {
            let mut query = vec![("list-type", "2"), ("prefix", prefix.as_str()), ("delimiter", "/")];
            query.extend((files_max < PAGE_KEYS_MAX).then_some(("max-keys", page_keys.as_str())));
            query.extend(match &token {
                Some(token) => Some(("continuation-token", token.as_str())),
                None => after.as_deref().map(|after| ("start-after", after)),
            });
            let call = Call::new(Method::Get, "", &query);
            // Asking for less than one page is a search for the first few files.
            let call = if files_max < PAGE_KEYS_MAX { call.waiting(SEARCH_TIMEOUT) } else { call };
            let page = self.client.document(&call, "ListBucketResult")?;
            for (key, size) in page.all("Contents/Key").zip(page.all("Contents/Size")) {
                // S3 lists in order, but has no upper bound, so the range's end is checked here. The prefix
                // and the start are checked too, although the request names them.
                let name = key.strip_prefix(&self.prefix).filter(|_| key.starts_with(&prefix));
                match (name, &range) {
                    (Some(name), Some(range)) if name >= range.end => return Ok(files),
                    (Some(name), Some(range)) if name <= range.start => {}
                    _ => files.extend(name.map(str::to_owned).zip(size.parse().ok())),
                }
                if files.len() == files_max {
                    return Ok(files);
                }
            }
            if page.first("IsTruncated") != Some("true") {
                return Ok(files);
            }
            token = Some(self.client.required(page.first("NextContinuationToken"), "NextContinuationToken")?);
        }
        Err(too_many_files(&self.client.location))
    }

    /// Starts an upload. It writes `NAME.partial` first if the upload `is_always_marked` or has several
    /// parts.
    fn upload(&self, name: &str, bytes_estimate: u64, is_always_marked: bool) -> Box<dyn Upload + '_> {
        let marker = partial(name);
        let announce = Box::new(
            move |has_parts| if has_parts || is_always_marked { self.touch(&marker) } else { Ok(()) },
        );
        Box::new(upload::ObjectUpload::new(&self.client, self.key(name), bytes_estimate, announce))
    }
}

impl Storage for S3 {
    fn location(&self) -> Location {
        self.client.location.clone()
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, Diagnostic> {
        let files = self.first_files(prefix, None, FILES_MAX + 1)?;
        if files.len() > FILES_MAX { Err(too_many_files(&self.client.location)) } else { Ok(files) }
    }

    fn list_range(
        &self,
        prefix: &str,
        range: Range<&str>,
        files_max: usize,
    ) -> Result<BTreeMap<String, u64>, Diagnostic> {
        self.first_files(prefix, Some(range), files_max)
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read>, Diagnostic> {
        download::start(&self.client, self.key(name))
    }

    fn read_together(&self, files: &[(&str, u64)]) -> BTreeMap<String, Vec<u8>> {
        download::together(&self.client, &self.prefix, files)
    }

    fn write_empty(&self, name: &str) -> Result<(), Diagnostic> {
        self.client.change(&Call::new(Method::Put, &self.key(name), &[]).creating()).map(drop)
    }

    fn overwrite(&self, name: &str, content: &[u8]) -> Result<(), Diagnostic> {
        self.client
            .change(&Call::new(Method::Put, &self.key(name), &[]).body(content.to_vec().into()))
            .map(drop)
    }

    fn delete(&self, name: &str) -> Result<(), Diagnostic> {
        self.client.change(&Call::new(Method::Delete, &self.key(name), &[])).map(drop)
    }

    fn create(&self, name: &str, bytes_estimate: u64) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        Ok(self.upload(name, bytes_estimate, true))
    }

    fn create_unmarked(&self, name: &str, bytes_estimate: u64) -> Result<Box<dyn Upload + '_>, Diagnostic> {
        Ok(self.upload(name, bytes_estimate, false))
    }

    fn abort(&self, name: &str) -> Result<(), Diagnostic> {
        upload::abort_all(&self.client, &self.key(name))
    }
}
