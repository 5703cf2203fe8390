//! A minimal HTTP/1.1 client for benchmarks: one keep-alive connection, one call at a time.

use crate::secure;
use std::net::SocketAddr;
use std::sync::Arc;
use tls::{ClientConfig, MaybeTlsStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A connection to a server.
#[derive(Debug)]
pub struct Connection {
    socket: MaybeTlsStream,
    answer: Vec<u8>,
}

/// The total length of an HTTP response, once its head is complete or, if it has chunks, once they end.
fn length(answer: &[u8]) -> Result<Option<usize>, String> {
    let Some(end) = answer.windows(4).position(|w| w == b"\r\n\r\n") else { return Ok(None) };
    let head = String::from_utf8_lossy(answer.get(..end).unwrap_or_default()).to_lowercase();
    if !head.starts_with("http/1.1 200") {
        return Err(String::from_utf8_lossy(answer).into_owned());
    }
    if head.contains("transfer-encoding: chunked") {
        return Ok(answer.ends_with(b"\r\n0\r\n\r\n").then_some(answer.len()));
    }
    let size = head.lines().find_map(|l| l.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
    size.map(|n| Some(end + 4 + n)).ok_or_else(|| format!("no length: {head}"))
}

impl Connection {
    /// Connects, over TLS if `config` is given.
    pub async fn open(addr: SocketAddr, config: Option<Arc<ClientConfig>>) -> Result<Connection, String> {
        let socket = secure::open(addr, config).await.map_err(|e| format!("{addr}: {e}"))?;
        Ok(Connection { socket, answer: Vec::new() })
    }

    /// Sends a request such as `GET /path`, with further header lines. Returns the whole response, which must
    /// have the status 200.
    pub async fn request(&mut self, target: &str, headers: &str, body: &str) -> Result<&str, String> {
        let size = body.len();
        let request =
            format!("{target} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {size}\r\n\r\n{body}");
        self.socket.write_all(request.as_bytes()).await.map_err(|e| e.to_string())?;
        self.answer.clear();
        loop {
            if length(&self.answer)?.is_some_and(|n| self.answer.len() >= n) {
                break;
            }
            if self.socket.read_buf(&mut self.answer).await.map_err(|e| e.to_string())? == 0 {
                return Err("the connection was closed".to_owned());
            }
        }
        str::from_utf8(&self.answer).map_err(|e| e.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_length_follows_content_length_or_the_last_chunk() {
        assert_eq!(length(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n"), Ok(None));
        let whole = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        assert_eq!(length(whole), Ok(Some(whole.len())));
        let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
        assert_eq!(
            [length(&chunked[..chunked.len() - 5]), length(chunked)],
            [Ok(None), Ok(Some(chunked.len()))]
        );
        assert!(length(b"HTTP/1.1 500 No\r\n\r\n").is_err());
    }
}
