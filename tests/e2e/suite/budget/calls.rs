//! Clients of every wire format that send one call, and read as much of the response as a test wants.

use bytes::{Bytes, BytesMut};
use harness::erlang::{self, ERLANG_PORT};
use harness::process::CLIENT_PORT;
use proto::framing::take_message;
use proto::packed::{Answer, EXCHANGE, take_answer};
use std::error::Error;
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(super) const COOKIE: &str = "cookie";
pub(super) const DNS_PORT: u16 = 8600;

pub(super) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone)]
pub(super) enum Call {
    /// The method and path, and the body.
    Http(String, Bytes),
    /// The path, and the framed message.
    Grpc(&'static str, Bytes),
    Erlang(Bytes),
    /// Queries over TCP, each with its length.
    Dns(Bytes),
}

/// A response that has not been read.
pub(super) enum Response {
    Socket(TcpStream),
    Head(h2::client::ResponseFuture),
    Body(h2::RecvStream),
    /// A stream of calls, and the start of its next message.
    Results(Box<Response>, BytesMut),
}

impl Call {
    pub(super) async fn connect(&self, ip: Ipv4Addr) -> Outcome<TcpStream> {
        Ok(match self {
            Call::Http(..) | Call::Grpc(..) => TcpStream::connect((ip, CLIENT_PORT)).await?,
            Call::Dns(_) => TcpStream::connect((ip, DNS_PORT)).await?,
            Call::Erlang(_) => {
                let socket =
                    tokio::task::spawn_blocking(move || erlang::connect((ip, ERLANG_PORT).into(), COOKIE))
                        .await??;
                socket.set_nonblocking(true)?;
                TcpStream::from_std(socket)?
            }
        })
    }

    pub(super) async fn send(&self, mut socket: TcpStream, token: &str) -> Outcome<Response> {
        let host = socket.peer_addr()?;
        match self {
            Call::Http(target, body) => {
                let head = format!(
                    "{target} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {token}\r\n\
                     Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
                    body.len()
                );
                socket.write_all(head.as_bytes()).await?;
                socket.write_all(body).await?;
            }
            Call::Erlang(bytes) | Call::Dns(bytes) => socket.write_all(bytes).await?,
            Call::Grpc(path, message) => {
                let (mut client, connection) = h2::client::handshake(socket).await?;
                tokio::spawn(connection);
                let request = http::Request::post(format!("http://{host}{path}"))
                    .header("content-type", "application/grpc")
                    .header("authorization", format!("Bearer {token}"));
                let (head, mut body) = client.send_request(request.body(())?, false)?;
                body.send_data(message.clone(), true)?;
                let response = Response::Head(head);
                return Ok(if *path == EXCHANGE {
                    Response::Results(Box::new(response), BytesMut::new())
                } else {
                    response
                });
            }
        }
        Ok(Response::Socket(socket))
    }
}

impl Response {
    /// The next bytes, which are empty at the end. A gRPC call that fails at once is an error.
    pub(super) async fn read(&mut self) -> Outcome<Bytes> {
        loop {
            match self {
                Response::Socket(socket) => {
                    let mut bytes = Vec::with_capacity(16 << 10);
                    socket.read_buf(&mut bytes).await?;
                    return Ok(bytes.into());
                }
                Response::Head(head) => {
                    let head = head.await?;
                    if let Some(status) = tonic::Status::from_header_map(head.headers()) {
                        return Err(status.message().into());
                    }
                    *self = Response::Body(head.into_body());
                }
                Response::Body(body) => {
                    let bytes = body.data().await.transpose()?.unwrap_or_default();
                    body.flow_control().release_capacity(bytes.len())?;
                    return Ok(bytes);
                }
                Response::Results(stream, buffer) => {
                    let Some(message) = take_message(buffer) else {
                        let more = Box::pin(stream.read()).await?;
                        if more.is_empty() {
                            return Ok(more);
                        }
                        buffer.extend_from_slice(&more);
                        continue;
                    };
                    let responses = responses_in(&message)?;
                    if !responses.is_empty() {
                        return Ok(responses.into());
                    }
                }
            }
        }
    }
}

/// The responses in a message of a stream of calls. If it has only errors, the last of them is returned.
fn responses_in(mut message: &[u8]) -> Outcome<Vec<u8>> {
    let (mut responses, mut error) = (Vec::new(), None);
    while let Some(answer) = take_answer(&mut message).map_err(|_| "a message of results is malformed")? {
        match answer {
            Answer::Response { bytes, .. } => responses.extend_from_slice(bytes),
            Answer::Error(_, status) => error = Some(status),
            Answer::Taken(_) => {}
        }
    }
    match error {
        Some(status) if responses.is_empty() => Err(status.message().into()),
        Some(_) | None => Ok(responses),
    }
}
