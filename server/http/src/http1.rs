//! HTTP/1 connections that hyper serves. This is the *slow path*, which takes the requests that no fast path
//! handles.
//!
//! A client is *direct* if it has asked whether an HTTP proxy is in between, and there is none
//! (`repetition`).

use super::body::{ClientBody, Source};
use super::router::Router;
use super::stream::ClientStream;
use super::{HALF_CLOSED_MAX, HEAD_TIMEOUT, repetition};
use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll};
use core::time::Duration;
use futures_util::TryFutureExt;
use http::header::CONNECTION;
use http::{HeaderName, HeaderValue, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep};

/// The most that is read ahead, which is also the longest head of a request.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// How often a half-closed connection checks whether others need its memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Tells a direct client which routes of this release it may use. Behind a proxy, its next request could
/// reach an older node.
static FEATURES: HeaderName = HeaderName::from_static("x-kvnode-features");
const FEATURE_NAMES: &str = "raw-values, combined-items";

/// Serves a connection until it ends. That is when hyper is done with it, or when the client has closed its
/// sending side and counts as gone. If the port closes, the current request is still answered.
pub(super) async fn serve(stream: ClientStream, router: Arc<Router>) -> io::Result<()> {
    let (stream, is_queued) = (Mutex::new(stream), AtomicBool::new(false));
    let service = service_fn(|mut request: Request<Incoming>| {
        // `is_queued` says that the latest request is cancelled as soon as the client closes its sending
        // side.
        is_queued.store(router.find(request.uri().path()).1.is_cancelled_by_eof, Ordering::Relaxed);
        router.client.identity.attach_to(&mut request);
        let request = ClientBody::wrap(request.map(Source::Http1), router.client.accounts.begin_call());
        let (router, is_direct) = (&router, repetition::is_direct(request.headers()));
        router.answer(request).map_ok(move |mut response| {
            if is_direct {
                repetition::mark_direct(response.headers_mut());
                response.headers_mut().insert(&FEATURES, HeaderValue::from_static(FEATURE_NAMES));
            }
            // The node wants this client to reconnect, and says so in a response. Closing the connection
            // while it is idle would race with the client's next request.
            if router.server.api.info().drain.has_expired(router.client.opened_at) {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            response
        })
    });
    let mut connection = pin!(
        Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .half_close(true)
            .max_buf_size(BUFFER_BYTES_MAX)
            // The Scalaris server sends header names in title case.
            .title_case_headers(true)
            .serve_connection(TokioIo::new(Shared(&stream)), service)
    );
    let mut abandoned = pin!(async {
        poll_fn(|context| stream.lock().poll_eof(context)).await;
        let closed_at = Instant::now();
        // HTTP/1 has no ping that could tell a client that has gone from one that has only closed its sending
        // side. So the connection stays for a while, unless other clients need the memory of its waiting
        // call.
        while !is_queued.load(Ordering::Relaxed)
            && closed_at.elapsed() < HALF_CLOSED_MAX
            && !router.client.accounts.waits_in_scarce_memory()
        {
            sleep(MEMORY_CHECK_INTERVAL).await;
        }
    });
    let mut is_closing = false;
    loop {
        tokio::select! {
            // Poll the connection first: if it is shut down before its first read, it sends no response.
            biased;
            ended = connection.as_mut() => return ended.map_err(io::Error::other),
            () = &mut abandoned => return Ok(()),
            () = router.client.closing.cancelled(), if !is_closing => {
                is_closing = true;
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}

/// The socket, shared within one task by hyper and the check for end of file.
struct Shared<'a>(&'a Mutex<ClientStream>);

impl AsyncRead for Shared<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Shared<'_> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}
