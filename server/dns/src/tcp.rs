//! DNS over TCP (RFC 7766).
//!
//! Pipelined queries are processed concurrently and answered as they complete, so one that waits for a quorum
//! does not delay the others. A client that half-closes still gets every response.

use super::query::Query;
use super::responder::{Request, Responder};
use super::response::Transport;
use config::sources::Sources;
use core::pin::pin;
use core::time::Duration;
use futures_util::{StreamExt, stream};
use net::dns::{framed, read_message};
use runtime::budget::{Class, Connection};
use runtime::{listener, task};
use std::io;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

/// Open connections. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 128;
/// Queries in progress on one connection. Further ones wait in the socket's buffer.
const PIPELINE_DEPTH_MAX: usize = 8;
/// The time in which a client must send its next query, or accept a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn serve(listener: &TcpListener, sources: &Sources, responder: &Arc<Responder>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let ((stream, client), responder) =
            (listener::accept_from(listener, sources).await, Arc::clone(responder));
        task::spawn(async move {
            if let Err(error) = serve_connection(stream, &responder).await {
                debug!(%error, %client, "a DNS connection failed");
            }
            drop(permit);
        });
    }
}

async fn serve_connection(stream: TcpStream, responder: &Responder) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (client_ip, local_ip) = (stream.peer_addr()?.ip(), stream.local_addr()?.ip());
    let account = Connection::new(&responder.budget).begin_call();
    let (reader, mut writer) = stream.into_split();
    let queries = stream::unfold((reader, account), |(mut reader, account)| async move {
        let reserve = |bytes| {
            account.reserve(Class::Requests, bytes).map_err(|report| io::Error::other(report.message))
        };
        // The queries end after a timeout, an error, a lack of memory, or a message that is no query.
        let message = timeout(IDLE_TIMEOUT, read_message(&mut reader, &reserve)).await.ok()?.ok()?;
        Some(((Query::parse(&message)?, account.clone()), (reader, account)))
    });
    let responses = queries
        .map(|(query, account)| async move {
            let response =
                responder.respond(&Request { query, client_ip, local_ip, transport: Transport::Tcp }).await?;
            let grant = account.reserve(Class::Responses, response.len()).ok()?;
            Some((framed(&response)?, grant))
        })
        .buffer_unordered(PIPELINE_DEPTH_MAX);
    let mut responses = pin!(responses);
    // A response that cannot be built or has no memory is `None`, and closes the connection.
    while let Some(Some((framed, _grant))) = responses.next().await {
        timeout(IDLE_TIMEOUT, writer.write_all(&framed)).await??;
    }
    Ok(())
}
