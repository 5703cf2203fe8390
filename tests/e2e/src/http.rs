//! A blocking HTTP/1.1 client with one connection per request.

use crate::Res;
use http::Request;
use http::header::{CONNECTION, CONTENT_TYPE, HOST};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

/// The timeout of [`get`], [`post`] and [`events`].
const TIMEOUT: Duration = Duration::from_secs(2);

/// A response whose head has arrived. Dropping it closes the connection.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    url: String,
    body: Incoming,
    timeout: Duration,
    runtime: Runtime,
}

impl Response {
    /// The next part of the body, or `None` at its end.
    pub fn next_chunk(&mut self) -> Res<Option<Bytes>> {
        let frame = async { Ok(self.body.frame().await.transpose()?) };
        let frame = run(&self.runtime, &self.url, self.timeout, frame)?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// The rest of the body.
    pub fn text(mut self) -> Res<String> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next_chunk()? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// Sends `POST path` with a JSON body, or `GET path` without one. `timeout` applies separately to the response's head
/// and to each part of its body.
pub fn open(addr: SocketAddr, path: &str, json: Option<&str>, timeout: Duration) -> Res<Response> {
    let (url, runtime) = (format!("http://{addr}{path}"), crate::grpc::runtime()?);
    let response = run(&runtime, &url, timeout, async {
        let builder = match json {
            Some(_) => Request::post(path).header(CONTENT_TYPE, "application/json"),
            None => Request::get(path),
        };
        let builder = builder.header(HOST, addr.to_string()).header(CONNECTION, "close");
        let request = builder.body(json.unwrap_or_default().to_owned())?;
        let socket = TokioIo::new(TcpStream::connect(addr).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await?;
        tokio::spawn(connection);
        Ok(sender.send_request(request).await?)
    })?;
    Ok(Response { status: response.status().as_u16(), url, body: response.into_body(), timeout, runtime })
}

/// Status and body of `GET path`.
pub fn get(addr: SocketAddr, path: &str) -> Res<(u16, String)> {
    exchange(addr, path, None)
}

/// Status and body of `POST path` with JSON.
pub fn post(addr: SocketAddr, path: &str, json: &str) -> Res<(u16, String)> {
    exchange(addr, path, Some(json))
}

/// Runs on a thread of its own, so that asynchronous code can call it too: runtimes cannot be nested.
fn exchange(addr: SocketAddr, path: &str, json: Option<&str>) -> Res<(u16, String)> {
    let request = || {
        let response = open(addr, path, json, TIMEOUT)?;
        Ok((response.status, response.text()?))
    };
    std::thread::scope(|scope| scope.spawn(request).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Reads server-sent events until there was one of each name. Returns the data of the first of each, and the number of
/// bytes read.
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

fn run<T>(
    runtime: &Runtime,
    url: &str,
    timeout: Duration,
    step: impl Future<Output = Result<T, Box<dyn Error>>>,
) -> Res<T> {
    let result = runtime.block_on(async { tokio::time::timeout(timeout, step).await? });
    result.map_err(|e| match e.source() {
        Some(cause) => format!("{url}: {e}: {cause}"),
        None => format!("{url}: {e}"),
    })
}
