//! A proxy in front of S3 that disturbs some requests. It closes each connection after one request.

use harness::Res;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug)]
pub(super) enum S3Fault {
    /// Answers with this status and error code.
    Refuse(u16, &'static str),
    /// Never answers.
    Hang,
    /// Changes the last byte of the response.
    Corrupt,
}

/// A fault for the requests with this method whose first line contains this text.
type Rule = Option<(&'static str, &'static str, S3Fault)>;

pub(super) struct S3Proxy {
    pub(super) url: String,
    rule: watch::Sender<Rule>,
    hits: Arc<AtomicUsize>,
    _runtime: Runtime,
}

impl S3Proxy {
    pub(super) fn start(server: SocketAddr) -> Res<S3Proxy> {
        let runtime = Runtime::new().map_err(|e| e.to_string())?;
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).map_err(|e| e.to_string())?;
        let url = format!("http://{}", listener.local_addr().map_err(|e| e.to_string())?);
        let ((rule, current), hits) = (watch::channel(None), Arc::<AtomicUsize>::default());
        let counter = Arc::clone(&hits);
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, server, *current.borrow(), Arc::clone(&counter)));
            }
        });
        Ok(S3Proxy { url, rule, hits, _runtime: runtime })
    }

    pub(super) fn set(&self, rule: Rule) {
        self.rule.send_replace(rule);
        self.hits.store(0, Ordering::Relaxed);
    }

    /// Whether the current rule has applied to a request.
    pub(super) fn was_hit(&self) -> bool {
        self.hits.load(Ordering::Relaxed) > 0
    }
}

async fn relay(client: TcpStream, server: SocketAddr, rule: Rule, hits: Arc<AtomicUsize>) -> io::Result<()> {
    let (mut client, mut head, mut response) = (BufReader::new(client), String::new(), Vec::new());
    while client.read_line(&mut head).await? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    client.read_exact(&mut body).await?;
    let fault =
        rule.filter(|(method, text, _)| head.starts_with(method) && head.contains(text)).map(|rule| rule.2);
    hits.fetch_add(usize::from(fault.is_some()), Ordering::Relaxed);
    match fault {
        Some(S3Fault::Hang) => return client.read_u8().await.map(drop),
        Some(S3Fault::Refuse(status, code)) => {
            response = format!(
                "HTTP/1.0 {status} X\r\n\r\n<Error><Code>{code}</Code><Message>injected</Message></Error>"
            )
            .into();
        }
        Some(S3Fault::Corrupt) | None => {
            let mut server = TcpStream::connect(server).await?;
            let head = head.replacen("\r\n", "\r\nConnection: close\r\n", 1);
            server.write_all(&[head.as_bytes(), &body].concat()).await?;
            server.read_to_end(&mut response).await?;
            if let (Some(_), Some(last)) = (fault, response.last_mut()) {
                *last ^= 1;
            }
        }
    }
    client.write_all(&response).await
}
