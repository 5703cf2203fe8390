//! An HTTP/1.1 client with one connection per request. The blocking functions have timeouts, and the
//! asynchronous ones have none.

use crate::Res;
use crate::poll::block_on;
use http::header::{CONNECTION, HOST};
use http::{HeaderMap, Request};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

/// The timeout of [`get`], [`post`] and [`events`].
const TIMEOUT: Duration = Duration::from_secs(2);

/// The names and values of a request's headers.
pub type Headers<'a> = &'a [(&'a str, &'a str)];

/// A complete response.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The body.
    pub body: String,
    headers: HeaderMap,
}

impl Response {
    /// Reads the rest of a response, which must be UTF-8.
    pub async fn read(response: http::Response<Incoming>) -> Res<Response> {
        let (head, body) = response.into_parts();
        let body =
            String::from_utf8(body.collect().await.map_err(describe)?.to_bytes().into()).map_err(describe)?;
        Ok(Response { status: head.status.as_u16(), headers: head.headers, body })
    }

    /// The value of a header, or the empty string.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("a header is ASCII"))
    }
}

/// Sends a request, and reads the whole response. `Host` is `addr`, unless `headers` has one.
pub async fn request(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: Headers<'_>,
    body: &str,
) -> Res<Response> {
    Response::read(send(addr, method, path, headers, body).await?).await
}

/// Like [`request`], but returns when the response's head has arrived.
pub async fn send(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: Headers<'_>,
    body: &str,
) -> Res<http::Response<Incoming>> {
    send_over(TcpStream::connect(addr).await.map_err(describe)?, addr, method, path, headers, body).await
}

/// Like [`send`], over a connection that the caller has opened.
pub async fn send_over(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: Headers<'_>,
    body: &str,
) -> Res<http::Response<Incoming>> {
    let builder = Request::builder().method(method).uri(path).header(CONNECTION, "close");
    let builder = headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
    let mut request = builder.body(body.to_owned()).map_err(describe)?;
    request.headers_mut().entry(HOST).or_insert(addr.to_string().parse().map_err(describe)?);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(describe)?;
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(describe)
}

/// A response whose head has arrived. Dropping it closes the connection.
#[derive(Debug)]
pub struct OpenResponse {
    /// The HTTP status code.
    pub status: u16,
    url: String,
    body: Incoming,
    timeout: Duration,
    runtime: Runtime,
}

impl OpenResponse {
    /// The next part of the body, or `None` at its end.
    pub fn next_chunk(&mut self) -> Res<Option<Bytes>> {
        self.runtime.block_on(read_chunk(&mut self.body, &self.url, self.timeout))
    }

    /// The rest of the body.
    pub fn text(mut self) -> Res<String> {
        self.runtime.block_on(read_text(&mut self.body, &self.url, self.timeout))
    }
}

/// Sends `POST path` with a JSON body, or `GET path` without one. `timeout` applies separately to the
/// response's head and to each part of its body.
pub fn open(addr: SocketAddr, path: &str, json: Option<&str>, timeout: Duration) -> Res<OpenResponse> {
    let (url, runtime) = (format!("http://{addr}{path}"), crate::grpc::runtime()?);
    let response = runtime.block_on(within(&url, timeout, get_or_post(addr, path, json)))?;
    Ok(OpenResponse { status: response.status().as_u16(), url, body: response.into_body(), timeout, runtime })
}

/// Status and body of `GET path`.
pub fn get(addr: SocketAddr, path: &str) -> Res<(u16, String)> {
    exchange(addr, path, None)
}

/// Status and body of `POST path` with JSON.
pub fn post(addr: SocketAddr, path: &str, json: &str) -> Res<(u16, String)> {
    exchange(addr, path, Some(json))
}

fn exchange(addr: SocketAddr, path: &str, json: Option<&str>) -> Res<(u16, String)> {
    let url = format!("http://{addr}{path}");
    block_on(async {
        let (head, mut body) = within(&url, TIMEOUT, get_or_post(addr, path, json)).await?.into_parts();
        Ok((head.status.as_u16(), read_text(&mut body, &url, TIMEOUT).await?))
    })
}

async fn get_or_post(addr: SocketAddr, path: &str, json: Option<&str>) -> Res<http::Response<Incoming>> {
    match json {
        Some(json) => send(addr, "POST", path, &[("content-type", "application/json")], json).await,
        None => send(addr, "GET", path, &[], "").await,
    }
}

/// Reads server-sent events until there was one of each name. Returns the data of the first of each, and the
/// number of bytes read.
pub fn events(addr: SocketAddr, path: &str, names: &[&str]) -> Res<(Vec<String>, usize)> {
    let (mut response, mut received) = (open(addr, path, None, TIMEOUT)?, Vec::new());
    while let Some(chunk) = response.next_chunk()? {
        received.extend_from_slice(&chunk);
        let text = String::from_utf8_lossy(&received);
        let data = |name: &&str| {
            let (_, after) = text.split_once(&format!("event: {name}\ndata: "))?;
            after.split_once("\n\n").map(|(data, _)| data.to_owned())
        };
        if let Some(found) = names.iter().map(data).collect() {
            return Ok((found, received.len()));
        }
    }
    Err(format!("{}: the stream ended without {names:?}", response.url))
}

async fn read_chunk(body: &mut Incoming, url: &str, timeout: Duration) -> Res<Option<Bytes>> {
    let frame = within(url, timeout, async { body.frame().await.transpose().map_err(describe) }).await?;
    Ok(frame.and_then(|frame| frame.into_data().ok()))
}

async fn read_text(body: &mut Incoming, url: &str, timeout: Duration) -> Res<String> {
    let mut bytes = Vec::new();
    while let Some(chunk) = read_chunk(body, url, timeout).await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

async fn within<T>(url: &str, timeout: Duration, step: impl Future<Output = Res<T>>) -> Res<T> {
    tokio::time::timeout(timeout, step).await.map_err(describe).flatten().map_err(|e| format!("{url}: {e}"))
}

fn describe(error: impl Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
