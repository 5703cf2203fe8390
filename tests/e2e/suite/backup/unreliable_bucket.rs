//! An S3 bucket in memory that can lose, damage, hide and delay objects. Its policy allows only new objects,
//! of one part.

use super::text;
use harness::Res;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::sleep;

/// Its names need no escaping.
pub(super) const DESTINATION: &str = "s3://bank";
const PAGE_KEYS: usize = 1000;

#[derive(Default)]
pub(super) struct Contents {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// Listings omit the names that start with one of these.
    pub(super) hidden: Vec<String>,
    /// What each request takes. A new connection takes twice that, as with TLS.
    pub(super) round_trip: Duration,
    /// If set, every fifth upload is answered with an error, and is stored this much later anyway.
    pub(super) late_by: Option<Duration>,
    /// Uploads of the objects whose names have this text are never answered, and only counted.
    pub(super) stalled: Option<(&'static str, usize)>,
    uploads: usize,
    pub(super) requests: usize,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Contents>>);

pub(super) struct UnreliableBucket {
    url: String,
    shared: Shared,
    _runtime: Runtime,
}

impl UnreliableBucket {
    pub(super) fn start() -> Res<UnreliableBucket> {
        let (runtime, shared) = (Runtime::new().map_err(text)?, Shared::default());
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).map_err(text)?;
        let (url, served) = (format!("http://{}", listener.local_addr().map_err(text)?), shared.clone());
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(served.clone().serve(client));
            }
        });
        Ok(UnreliableBucket { url, shared, _runtime: runtime })
    }

    pub(super) fn env(&self) -> [(&str, &str); 3] {
        [("AWS_ENDPOINT_URL", &self.url), ("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")]
    }

    pub(super) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.shared.lock()
    }
}

fn refusal(status: u16, code: &str) -> (u16, Vec<u8>) {
    (status, format!("<Error><Code>{code}</Code><Message>refused</Message></Error>").into())
}

impl Contents {
    fn page(&self, query: &BTreeMap<&str, &str>) -> String {
        let value = |name: &str| query.get(name).copied();
        let after = value("continuation-token").or(value("start-after")).unwrap_or_default();
        let is_listed = |name: &str| {
            name > after
                && name.starts_with(value("prefix").unwrap_or_default())
                && !self.hidden.iter().any(|start| name.starts_with(start))
        };
        let page: Vec<_> = self.objects.iter().filter(|(name, _)| is_listed(name)).take(PAGE_KEYS).collect();
        let mut xml = "<ListBucketResult>".to_owned();
        for (name, bytes) in &page {
            xml += &format!("<Contents><Key>{name}</Key><Size>{}</Size></Contents>", bytes.len());
        }
        if let Some((last, _)) = page.get(PAGE_KEYS - 1) {
            xml += &format!(
                "<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>"
            );
        }
        xml + "</ListBucketResult>"
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn round_trip(&self) -> Duration {
        self.lock().round_trip
    }

    fn stalls(&self, head: &str) -> bool {
        let Some((text, count)) = &mut self.lock().stalled else { return false };
        let is_stalled = head.starts_with("PUT ") && head.contains(*text);
        *count += usize::from(is_stalled);
        is_stalled
    }

    async fn serve(self, client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        sleep(self.round_trip() * 2).await;
        let mut client = BufReader::new(client);
        loop {
            let mut head = String::new();
            while client.read_line(&mut head).await? > 2 {}
            if head.is_empty() {
                return Ok(());
            }
            let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            client.read_exact(&mut body).await?;
            if self.stalls(&head) {
                return std::future::pending().await;
            }
            sleep(self.round_trip()).await;
            let (status, body) = self.answer(&head, body);
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n", body.len());
            client.write_all(&[head.as_bytes(), &body].concat()).await?;
        }
    }

    fn answer(&self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let mut words = head.split(' ');
        let method = words.next().unwrap_or_default();
        let (path, query) = words.next().and_then(|target| target.split_once('?')).unwrap_or_default();
        let query: BTreeMap<_, _> =
            query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect();
        let (name, mut contents) = (path.rsplit('/').next().unwrap_or_default().to_owned(), self.lock());
        contents.requests += 1;
        match method {
            "GET" if query.contains_key("uploads") => (200, "<ListMultipartUploadsResult/>".into()),
            "GET" if name.is_empty() => (200, contents.page(&query).into()),
            "GET" => contents
                .objects
                .get(&name)
                .map_or_else(|| refusal(404, "NoSuchKey"), |bytes| (200, bytes.clone())),
            "DELETE" => {
                contents.objects.remove(&name);
                (200, Vec::new())
            }
            "PUT" if !head.contains("If-None-Match: *\r\n") => refusal(403, "AccessDenied"),
            "PUT" if contents.objects.contains_key(&name) => refusal(412, "PreconditionFailed"),
            "PUT" => {
                contents.uploads += 1;
                let Some(delay) = contents.late_by.filter(|_| contents.uploads.is_multiple_of(5)) else {
                    contents.objects.insert(name, body);
                    return (200, Vec::new());
                };
                let shared = self.clone();
                tokio::spawn(async move {
                    sleep(delay).await;
                    shared.lock().objects.entry(name).or_insert(body);
                });
                refusal(500, "InternalError")
            }
            _ => refusal(400, "InvalidRequest"),
        }
    }
}
