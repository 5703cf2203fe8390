//! A minimal JSON-RPC client for benchmarks: one keep-alive connection, one call at a time.

use crate::{VALUE_BYTES, secure};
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

/// The body of a call that writes a key.
pub fn write(key: &str) -> String {
    let value = "v".repeat(VALUE_BYTES);
    format!(
        r#"{{"jsonrpc":"2.0","method":"write","params":["{key}",{{"type":"as_is","value":"{value}"}}],"id":0}}"#
    )
}

/// The body of a call that reads a key.
pub fn read(key: &str) -> String {
    format!(r#"{{"jsonrpc":"2.0","method":"read","params":["{key}"],"id":0}}"#)
}

/// The total length of an HTTP response, once its head is complete.
fn length(answer: &[u8]) -> Result<Option<usize>, String> {
    let Some(end) = answer.windows(4).position(|w| w == b"\r\n\r\n") else { return Ok(None) };
    let head = String::from_utf8_lossy(answer.get(..end).unwrap_or_default()).to_lowercase();
    if !head.starts_with("http/1.1 200") {
        return Err(head);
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

    /// Posts a call, and checks that its operation succeeded.
    pub async fn call(&mut self, body: &str) -> Result<(), String> {
        let size = body.len();
        let request =
            format!("POST /api/tx.yaws HTTP/1.1\r\nHost: x\r\nContent-Length: {size}\r\n\r\n{body}");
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
        let text = String::from_utf8_lossy(&self.answer);
        if text.contains(r#""status":"ok""#) { Ok(()) } else { Err(text.into_owned()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_length_follows_content_length() {
        assert_eq!(length(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n"), Ok(None));
        let whole = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc";
        assert_eq!(length(whole), Ok(Some(whole.len())));
        assert!(length(b"HTTP/1.1 500 No\r\n\r\n").is_err());
    }
}
