//! Reads an object, and resumes where a connection broke. A backup's checksum detects an object that was replaced meanwhile.

use super::client::{ATTEMPTS_MAX, Call, S3Client, SILENCE_MAX, header};
use errors::Diagnostic;
use probe::http_client::Response;
use rusty_s3::Method;
use std::io::{self, Cursor, Read};
use std::sync::Arc;

struct ObjectDownload {
    response: Response,
    client: Arc<S3Client>,
    key: String,
    received_bytes: usize,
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

fn request(client: &S3Client, key: &str, offset: usize) -> Result<Response, Diagnostic> {
    let call = Call::new(Method::Get, key, &[]);
    let call = if offset > 0 { call.header("range", format!("bytes={offset}-")) } else { call };
    let response = client.retried(|| client.send(&call)).map_err(|e| client.diagnose(&call, e))?;
    if offset > 0 {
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
