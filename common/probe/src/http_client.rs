//! One HTTP/1.1 request over an open connection, for health checks and Docker's API.

use http::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinSet;

/// The largest head of a response, and the most of its body that is buffered.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// A response whose head has arrived. Dropping it closes the connection.
#[derive(Debug)]
pub struct Response {
    /// Its status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    body: Incoming,
    /// Drives the connection until this is dropped.
    _connection: JoinSet<hyper::Result<()>>,
}

/// Sends `GET path` with `host` as the Host header. It has no timeout of its own and follows no redirect.
pub async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    path: &str,
) -> io::Result<Response> {
    send(stream, host, Request::get(path).body(String::new()).map_err(io::Error::other)?).await
}

/// Like [`get`], for any request. The request's own headers win over the defaults.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    mut request: Request<impl Into<Bytes>>,
) -> io::Result<Response> {
    let agent = concat!("kvnode/", env!("CARGO_PKG_VERSION"));
    for (name, value) in [(HOST, host), (USER_AGENT, agent), (ACCEPT, "*/*"), (CONNECTION, "close")] {
        request.headers_mut().entry(name).or_insert(HeaderValue::from_str(value).map_err(io::Error::other)?);
    }
    // Small embedded servers often match header names by case, or send a malformed header.
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder.title_case_headers(true).ignore_invalid_headers_in_responses(true).max_buf_size(BUFFER_BYTES_MAX);
    let stream = WriteFirst { stream, has_written: false, reader: None };
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io_error)?;
    let mut driver = JoinSet::new();
    driver.spawn(connection);
    match sender.send_request(request.map(|body| Full::<Bytes>::new(body.into()))).await {
        Ok(response) => {
            let (head, body) = response.into_parts();
            Ok(Response { status: head.status, headers: head.headers, body, _connection: driver })
        }
        // The connection failed before the request was sent, and has the cause.
        Err(e) if e.is_canceled() || e.is_closed() => {
            Err(io_error(driver.join_next().await.and_then(|ended| ended.ok()?.err()).unwrap_or(e)))
        }
        Err(e) => Err(io_error(e)),
    }
}

impl Response {
    /// Reads the body to its end, so that the server sees no broken pipe, and returns the first `bytes_max`
    /// bytes.
    pub async fn body(mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut kept = Vec::new();
        while self.read_into(&mut kept).await? {
            kept.truncate(bytes_max);
        }
        Ok(kept)
    }

    /// Appends the next part of the body, and returns whether there was one. Cancel safe.
    pub async fn read_into(&mut self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let Some(frame) = self.body.frame().await else { return Ok(false) };
        if let Some(data) = frame.map_err(io_error)?.data_ref() {
            buffer.extend_from_slice(data);
        }
        Ok(true)
    }
}

/// Unwraps the transport's error, which hyper's message omits, in a form that [`tls::explain`] still
/// recognises.
fn io_error(e: hyper::Error) -> io::Error {
    if e.is_parse() {
        return io::Error::other(format!("the response is not HTTP: {e}"));
    }
    let Some(cause) = e.source().and_then(|s| s.downcast_ref::<io::Error>()) else {
        return io::Error::other(e.to_string());
    };
    match tls::explain(cause, || None, "its certificate") {
        Some(tls_error) => io::Error::other(tls_error),
        None => io::Error::new(cause.kind(), cause.to_string()),
    }
}

/// Delays reading until the request is being written. Minimal servers such as `nc -l` answer as soon as they
/// accept, and hyper fails on a response that arrives before its request.
struct WriteFirst<S> {
    stream: S,
    has_written: bool,
    reader: Option<Waker>,
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteFirst<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.has_written {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteFirst<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.has_written = true;
        self.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Adds the cause and fix to a TLS error. Other errors pass through unchanged.
pub fn explain_tls_error(e: io::Error) -> io::Error {
    match tls::explain(&e, || None, "its certificate") {
        Some(cause) => io::Error::other(format!("{cause}; {}", cause.fix())),
        None => e,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_response_that_arrives_before_the_request_is_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        #[allow(clippy::disallowed_methods, reason = "an address needs no lookup")]
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"HTTP/1.0 200 OK\n\nall is well").await.unwrap();
        server.shutdown().await.unwrap();
        client.readable().await.unwrap();
        let response = get(client, "web", "/").await.unwrap();
        assert_eq!(response.status, StatusCode::OK);
        assert_eq!(response.body(3).await.unwrap(), b"all");
    }
}
