//! The fast path for `LeaseKeepAlive`: a stream's renewals are answered in order on the event loop's thread.

use super::Etcd;
use super::responses::number;
use super::endpoint::Endpoint;
use super::errors::{TOO_LARGE, trouble};
use crate::access::Caller;
use crate::collections::{Trouble, renewed};
use crate::event_loop::{EventLoop, Ticket};
use crate::grpc::framed;
use crate::handle::Closed;
use crate::http::has_room;
use crate::task;
use bytes::{Buf, Bytes, BytesMut};
use dht::Request as Ask;
use dht::collections::Query;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use prost::Message;
use proto::codec;
use proto::etcd::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use std::sync::Arc;
use store::LeaseId;
use tokio::sync::oneshot;
use tonic::{Code, Status};

/// The path of the `LeaseKeepAlive` method.
pub(crate) const RENEWALS: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// The gRPC frame prefix: a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;
/// No valid keep-alive request is larger.
const REQUEST_BYTES_MAX: usize = 1 << 10;

/// Decodes the next request, if the buffer holds a complete one.
fn next(came: &mut BytesMut) -> Result<Option<LeaseKeepAliveRequest>, Status> {
    let Some(&[flag, a, b, c, d]) = came.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let size = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if flag != 0 {
        return Err(Status::unimplemented("compressed messages are not supported"));
    } else if size > REQUEST_BYTES_MAX {
        return Err(Status::invalid_argument(TOO_LARGE));
    } else if came.len() - PREFIX_BYTES < size {
        return Ok(None);
    }
    came.advance(PREFIX_BYTES);
    LeaseKeepAliveRequest::decode(came.split_to(size)).map(Some).map_err(|e| codec::malformed(&e))
}

impl Endpoint {
    /// Renews leases until the client closes its side of the stream.
    pub(crate) async fn renew_directly(
        self: Arc<Endpoint>,
        event_loop: EventLoop,
        caller: Caller,
        requires_leader: bool,
        requests: RecvStream,
        mut respond: SendResponse<Bytes>,
    ) {
        let mut head = Response::new(());
        head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        let Ok(mut answers) = respond.send_response(head, false) else { return };
        let etcd = Etcd { requires_leader, ..self.etcd.on_behalf_of(caller.clone()) };
        let ended = tokio::select! {
            biased;
            ended = self.renew_all(&event_loop, &caller, requests, &mut answers) => ended,
            status = task::seldom(etcd.interrupted()) => Err(status),
        };
        let status = ended.err().unwrap_or_else(|| Status::new(Code::Ok, ""));
        let mut trailers = HeaderMap::new();
        // This fails only if the client has disconnected.
        let _ = status.add_header(&mut trailers).map(|()| answers.send_trailers(trailers));
    }

    async fn renew_all(
        &self,
        event_loop: &EventLoop,
        caller: &Caller,
        mut requests: RecvStream,
        answers: &mut SendStream<Bytes>,
    ) -> Result<(), Status> {
        let mut came = BytesMut::new();
        loop {
            while let Some(LeaseKeepAliveRequest { id }) = next(&mut came)? {
                let answer = framed(&self.renew_one(event_loop, caller, id).await?);
                let gone = |_| Status::cancelled("the client disconnected");
                has_room(answers, answer.len()).await.map_err(gone)?;
                answers.send_data(answer, false).map_err(|e| gone(e.into()))?;
            }
            let Some(Ok(data)) = requests.data().await else { return Ok(()) };
            // This fails only if the call was canceled.
            let _ = requests.flow_control().release_capacity(data.len());
            came.extend_from_slice(&data);
        }
    }

    async fn renew_one(
        &self,
        event_loop: &EventLoop,
        caller: &Caller,
        id: i64,
    ) -> Result<LeaseKeepAliveResponse, Status> {
        let (collection, query) = (self.etcd.collection.clone(), Query::Renew(vec![LeaseId(id)]));
        let look = Ask::Look { collection, query };
        let refused = |report| trouble(Trouble::Closed(Closed::Refused(Box::new(report))));
        caller.may_ask(&look).map_err(refused)?;
        // Renewals get priority: all of a client's leases queue behind this one, and expire if it is delayed.
        event_loop.room(&mut Ticket::ahead()).await;
        let (told, reply) = oneshot::channel();
        let answer = move |reply| {
            // This fails only if the stream has ended.
            let _ = told.send(reply);
        };
        event_loop.ask(look, None, None, Box::new(answer));
        let Ok(Ok(reply)) = reply.await else { return Err(trouble(Trouble::Closed(Closed::NotAnswered))) };
        let (revision, ttl) = renewed(reply).map_err(trouble)?;
        let header = self.etcd.header(revision).await?;
        Ok(LeaseKeepAliveResponse { header, id, ttl: ttl.map_or(0, number) })
    }
}
