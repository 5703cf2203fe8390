//! Writes over Erlang's distribution protocol as Scalaris' Java client sends them: one connection, one call
//! at a time.

use crate::VALUE_BYTES;
use harness::erlang::{ERLANG_PORT, connect, request, result};
use scalaris::erlang::term::{Reader, Writer};
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The cookie of the benchmark's nodes, which listen on loopback addresses.
pub const COOKIE: &str = "benchmark";

/// A connection to a node.
#[derive(Debug)]
pub struct ErlangConnection {
    socket: TcpStream,
    response: Vec<u8>,
}

impl ErlangConnection {
    /// Connects to the default port at `ip`.
    pub async fn open(ip: IpAddr) -> Result<ErlangConnection, String> {
        let handshake = tokio::task::spawn_blocking(move || connect((ip, ERLANG_PORT).into(), COOKIE));
        let socket = handshake.await.map_err(|e| e.to_string())??;
        let socket = socket.set_nonblocking(true).and_then(|()| TcpStream::from_std(socket));
        Ok(ErlangConnection { socket: socket.map_err(|e| e.to_string())?, response: Vec::new() })
    }

    /// Writes the same bytes as the gRPC workload, and checks the result.
    pub async fn write(&mut self, key: &str) -> Result<(), String> {
        let frame = request("api_txc", "req_list_commit_each", |out| {
            let write = out.begin_list(1).begin_list(1).tuple(3).atom("write").string(key);
            write.term_in_binary(|out| _ = out.binary(&[b'v'; VALUE_BYTES])).nil().nil();
        });
        self.socket.write_all(&frame).await.map_err(|e| e.to_string())?;
        self.response.clear();
        loop {
            if let Some(frame) = Reader(&self.response).sized(4) {
                let result = result(frame)?.as_bytes();
                let is_ok = result == Writer::default().begin_list(1).tuple(1).atom("ok").nil().0;
                return if is_ok { Ok(()) } else { Err(result.escape_ascii().to_string()) };
            }
            if self.socket.read_buf(&mut self.response).await.map_err(|e| e.to_string())? == 0 {
                return Err("the connection was closed".to_owned());
            }
        }
    }
}
