//! An HTTP/1.1 client with one connection per request. Tests that depend on the exact bytes use a socket instead.

use http::HeaderMap;
use http::header::{CONNECTION, HOST};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use tokio::net::TcpStream;

pub(crate) type Headers<'a> = &'a [(&'a str, &'a str)];
type Error = Box<dyn std::error::Error + Send + Sync>;

/// A complete response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    headers: HeaderMap,
    pub(crate) body: String,
}

impl Response {
    /// The value of a header, or the empty string.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

/// Sends a request and returns when the response's head has arrived. `Host` is `addr`, unless `headers` has one.
pub(crate) async fn open(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: Headers<'_>,
    body: &str,
) -> Result<http::Response<Incoming>, Error> {
    let builder = http::Request::builder().method(method).uri(path).header(CONNECTION, "close");
    let builder = headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
    let mut request = builder.body(body.to_owned())?;
    request.headers_mut().entry(HOST).or_insert(addr.to_string().parse()?);
    let socket = TokioIo::new(TcpStream::connect(addr).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

/// Like [`open`], and reads the whole response.
pub(crate) async fn request(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: Headers<'_>,
    body: &str,
) -> Result<Response, Error> {
    let (head, body) = open(addr, method, path, headers, body).await?.into_parts();
    let body = String::from_utf8(body.collect().await?.to_bytes().into())?;
    Ok(Response { status: head.status.as_u16(), headers: head.headers, body })
}

pub(crate) async fn get(addr: SocketAddr, path: &str) -> Response {
    request(addr, "GET", path, &[], "").await.unwrap()
}

pub(crate) async fn post(addr: SocketAddr, path: &str, headers: Headers<'_>, body: &str) -> Response {
    request(addr, "POST", path, headers, body).await.unwrap()
}

/// Runs a future on a thread and runtime of its own, so that it can also be called from inside a runtime.
pub(crate) fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> T {
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future);
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}
