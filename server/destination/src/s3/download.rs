//! Reads an object, and resumes where a connection broke. A backup's checksum detects an object that was
//! replaced meanwhile.

use super::client::{ATTEMPTS_MAX, Call, S3Client, SILENCE_MAX, header};
use super::server::Response;
use core::sync::atomic::{AtomicUsize, Ordering};
use errors::Diagnostic;
use rusty_s3::Method;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::{Arc, mpsc};

/// The most downloads at a time, each with a connection of its own.
const DOWNLOADS_MAX: usize = 16;

struct ObjectDownload {
    response: Response,
    client: Arc<S3Client>,
    key: String,
    received_bytes: usize,
    /// The last bytes that were received, as far as `read` has not returned them yet.
    unread: Cursor<Vec<u8>>,
}

pub(super) fn start(client: &Arc<S3Client>, key: String) -> Result<Box<dyn Read>, Diagnostic> {
    let response = request(client, &key, 0)?;
    Ok(Box::new(ObjectDownload {
        response,
        client: Arc::clone(client),
        key,
        received_bytes: 0,
        unread: Cursor::default(),
    }))
}

/// Downloads whole objects of known sizes, several at a time. No further download begins after one has
/// failed. The result lacks the objects that were not read, and the caller opens those one by one, which
/// reports the error.
pub(super) fn together(
    client: &Arc<S3Client>,
    prefix: &str,
    files: &[(&str, u64)],
) -> BTreeMap<String, Vec<u8>> {
    let (next, (sender, received)) = (AtomicUsize::new(0), mpsc::channel());
    let whole = |name: &str, bytes: u64| {
        let mut content = Vec::with_capacity(usize::try_from(bytes).ok()?);
        // The extra byte reveals an object that is longer than expected.
        let mut object = start(client, format!("{prefix}{name}")).ok()?.take(bytes.saturating_add(1));
        (ring::to_u64(object.read_to_end(&mut content).ok()?) == bytes).then_some(content)
    };
    let work = || {
        while let Some(&(name, bytes)) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
            match whole(name, bytes) {
                Some(content) => _ = sender.send((name.to_owned(), content)),
                None => next.store(files.len(), Ordering::Relaxed),
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..DOWNLOADS_MAX.min(files.len()) {
            // With fewer threads, it only takes longer.
            _ = std::thread::Builder::new().name("download".to_owned()).spawn_scoped(scope, work);
        }
        work();
    });
    received.try_iter().collect()
}

fn request(client: &S3Client, key: &str, offset: usize) -> Result<Response, Diagnostic> {
    let call = Call::new(Method::Get, key, &[]);
    let call = if offset > 0 { call.header("range", format!("bytes={offset}-")) } else { call };
    let response = client.retried(|| client.send(&call)).map_err(|e| client.diagnose(&call, e))?;
    if offset > 0 {
        // A server that ignores the range would send the object from its start.
        client.required(header(&response, "content-range"), "Content-Range")?;
    }
    Ok(response)
}

impl ObjectDownload {
    /// Receives the next bytes, and returns whether there were any.
    fn receive(&mut self) -> Result<bool, Diagnostic> {
        let (mut bytes, mut attempts) = (Vec::new(), 1);
        loop {
            match self.client.wait(SILENCE_MAX, self.response.read_into(&mut bytes)) {
                Ok(has_more) => {
                    self.received_bytes += bytes.len();
                    self.unread = Cursor::new(bytes);
                    return Ok(has_more);
                }
                Err(e) if attempts == ATTEMPTS_MAX => {
                    return Err(self.client.diagnose(&Call::new(Method::Get, &self.key, &[]), e.into()));
                }
                // The connection has broken or fallen silent, so the rest is requested again.
                Err(_) => self.response = request(&self.client, &self.key, self.received_bytes)?,
            }
            attempts += 1;
        }
    }
}

impl Read for ObjectDownload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.unread.read(buffer)?;
            if read > 0 || buffer.is_empty() || !self.receive().map_err(io::Error::other)? {
                return Ok(read);
            }
        }
    }
}
