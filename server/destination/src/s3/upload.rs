//! Writes an object of unknown size, with one part in memory. An object that fits into one part takes a
//! single request.

use super::client::{Call, S3Client};
use super::download;
use crate::storage::{Upload, unusable};
use bytes::BytesMut;
use core::cell::Cell;
use errors::Diagnostic;
use ring::to_u64;
use rusty_s3::Method;
use std::io::{self, Read, Write};
use std::sync::Arc;

/// S3's limits. Only the last part may be smaller.
const PART_BYTES_MIN: usize = 5 << 20;
const PARTS_MAX: usize = 10_000;

/// The size of all parts but the last, which Cloudflare R2 requires to be equal. It leaves room for twice the
/// estimate.
pub(crate) fn part_bytes(bytes_estimate: u64) -> usize {
    (usize::try_from(bytes_estimate).unwrap_or(usize::MAX) / (PARTS_MAX / 2)).max(PART_BYTES_MIN)
}

/// Aborts the multipart uploads of a key. Each attempt to start one makes at most one, so they fit into one
/// page.
pub(super) fn abort_all(client: &S3Client, key: &str) -> Result<(), Diagnostic> {
    let list = Call::new(Method::Get, "", &[("uploads", ""), ("prefix", key)]);
    let open = client.document(&list, "ListMultipartUploadsResult")?;
    for (_, id) in open.all("Upload/Key").zip(open.all("Upload/UploadId")).filter(|(found, _)| *found == key)
    {
        client.change(&Call::new(Method::Delete, key, &[("uploadId", id)]))?;
    }
    Ok(())
}

/// Writes `NAME.partial`, which shows that an upload has begun, if this upload needs that. The argument says
/// whether the upload has several parts.
type Announce<'a> = Box<dyn Fn(bool) -> Result<(), Diagnostic> + 'a>;

pub(super) struct ObjectUpload<'a> {
    client: &'a Arc<S3Client>,
    key: String,
    /// It is called before the first byte is sent, so an upload that is dropped earlier leaves nothing.
    announce: Announce<'a>,
    part: BytesMut,
    part_bytes: usize,
    /// Empty until the first part is sent.
    id: String,
    etags: Vec<String>,
}

impl<'a> ObjectUpload<'a> {
    pub(super) fn new(
        client: &'a Arc<S3Client>,
        key: String,
        bytes_estimate: u64,
        announce: Announce<'a>,
    ) -> ObjectUpload<'a> {
        let part_bytes = part_bytes(bytes_estimate);
        ObjectUpload {
            client,
            key,
            announce,
            part: BytesMut::new(),
            part_bytes,
            id: String::new(),
            etags: Vec::new(),
        }
    }

    fn begin(&self) -> Result<String, Diagnostic> {
        let (call, is_repeated) = (Call::new(Method::Post, &self.key, &[("uploads", "")]), Cell::new(false));
        let begun = self.client.retried(|| {
            if is_repeated.replace(true) {
                // An attempt whose response was lost has left an upload. It has no parts, so a failure here
                // costs nothing.
                _ = abort_all(self.client, &self.key);
            }
            self.client.send_for_document(&call, "InitiateMultipartUploadResult")
        });
        self.client.required(begun.map_err(|e| self.client.diagnose(&call, e))?.first("UploadId"), "UploadId")
    }

    fn send_part(&mut self) -> Result<(), Diagnostic> {
        if self.etags.is_empty() {
            (self.announce)(true)?;
            self.id = self.begin()?;
        } else if self.etags.len() == PARTS_MAX {
            let cause =
                format!("the backup is much larger than estimated, and needs more than {PARTS_MAX} parts");
            return Err(unusable("write to", &self.client.location, cause, "wait for the next attempt"));
        }
        let number = (self.etags.len() + 1).to_string();
        let call = Call::new(Method::Put, &self.key, &[("partNumber", &number), ("uploadId", &self.id)]);
        let etag = self.client.change(&call.body(self.part.split().freeze()))?;
        self.etags.push(self.client.required(etag.as_deref(), "ETag")?);
        Ok(())
    }

    fn complete(&self) -> Result<(), Diagnostic> {
        let part = |(etag, number): (&String, usize)| {
            let etag = etag.replace('&', "&amp;").replace('<', "&lt;");
            format!("<Part><ETag>{etag}</ETag><PartNumber>{number}</PartNumber></Part>")
        };
        let parts: String = self.etags.iter().zip(1..).map(part).collect();
        let call = Call::new(Method::Post, &self.key, &[("uploadId", &self.id)])
            .header("content-type", "application/xml".to_owned())
            .body(format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>").into())
            .creating();
        match self.client.retried(|| self.client.send_for_document(&call, "CompleteMultipartUploadResult")) {
            // An attempt whose response was lost may have completed the upload, so neither of these errors
            // counts. The caller verifies the object with the reader that `finish` returns. If the object
            // exists, the parts that are left over are discarded.
            Err(e) if e.code == "NoSuchUpload" => Ok(()),
            Err(e) if e.is_existing_object() => abort_all(self.client, &self.key),
            Err(e) => Err(self.client.diagnose(&call, e)),
            Ok(_) => Ok(()),
        }
    }
}

impl Write for ObjectUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full part is sent only when more follows, so that `finish` always has a last part to send.
        if self.part.len() == self.part_bytes && !bytes.is_empty() {
            self.send_part().map_err(io::Error::other)?;
        }
        let room = self.part_bytes - self.part.len();
        let taken = &bytes[..bytes.len().min(room)];
        self.part.reserve(room);
        self.part.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for ObjectUpload<'_> {
    fn finish(mut self: Box<Self>) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let bytes = to_u64(self.etags.len() * self.part_bytes + self.part.len());
        if self.etags.is_empty() {
            (self.announce)(false)?;
            let call = Call::new(Method::Put, &self.key, &[]).body(self.part.split().freeze());
            self.client.change(&call.creating())?;
        } else {
            self.send_part()?;
            self.complete()?;
        }
        Ok((bytes, download::start(self.client, self.key)?))
    }
}
