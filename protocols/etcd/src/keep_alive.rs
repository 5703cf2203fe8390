//! The fast path for `LeaseKeepAlive`: a stream's renewals are answered in order on the connection's thread.

use super::Etcd;
use super::errors::{TOO_LARGE, over_budget, to_status};
use super::responses::to_i64;
use bytes::{Bytes, BytesMut};
use h2::SendStream;
use http::HeaderMap;
use http_server::request_stream::RequestStream;
use http_server::unary::{Responder, wait_for_capacity};
use messages::Request;
use messages::collections::Query;
use prost::Message;
use proto::codec;
use proto::etcd::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use proto::framing::{Prefix, framed, take_message};
use runtime::event_loop::{AdmissionTicket, CoreHandle};
use runtime::handle::HandleError;
use runtime::task;
use service::collections::{CollectionError, renewal_result};
use store::LeaseId;
use tokio::sync::oneshot;
use tonic::{Code, Status};

/// The path of the `LeaseKeepAlive` method.
pub(crate) const KEEP_ALIVE_PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// No valid keep-alive request is larger.
const REQUEST_BYTES_MAX: usize = 1 << 10;

/// Decodes the next request, if the buffer holds a complete one.
fn next_request(buffer: &mut BytesMut) -> Result<Option<LeaseKeepAliveRequest>, Status> {
    let Some(prefix) = Prefix::peek(buffer) else { return Ok(None) };
    if prefix.is_compressed {
        return Err(Status::unimplemented("compressed messages are not supported"));
    } else if prefix.message_bytes > REQUEST_BYTES_MAX {
        return Err(Status::invalid_argument(TOO_LARGE));
    }
    take_message(buffer).map(LeaseKeepAliveRequest::decode).transpose().map_err(|e| codec::malformed(&e))
}

impl Etcd {
    /// Renews leases until the client closes its side of the stream.
    pub(crate) async fn serve_keep_alive(
        self,
        core: CoreHandle,
        requests: RequestStream,
        responder: Responder,
    ) {
        let Ok(mut responses) = responder.into_stream() else { return };
        let renewals = async {
            self.check_leader().await?;
            self.renew_on_loop(&core, requests, &mut responses).await
        };
        let ended = tokio::select! {
            biased;
            ended = renewals => ended,
            status = task::poll_when_woken(self.interrupted()) => Err(status),
        };
        let status = ended.err().unwrap_or_else(|| Status::new(Code::Ok, ""));
        let mut trailers = HeaderMap::new();
        // This fails only if the client has disconnected.
        let _ = status.add_header(&mut trailers).map(|()| responses.send_trailers(trailers));
    }

    /// Answers the requests one at a time, through the event loop on this thread, until the client ends the
    /// stream.
    async fn renew_on_loop(
        &self,
        core: &CoreHandle,
        mut requests: RequestStream,
        responses: &mut SendStream<Bytes>,
    ) -> Result<(), Status> {
        let mut buffer = BytesMut::new();
        loop {
            while let Some(LeaseKeepAliveRequest { id }) = next_request(&mut buffer)? {
                let answer = self
                    .api
                    .account()
                    .attach(framed(&self.renew_one(core, id).await?))
                    .map_err(over_budget)?;
                let gone = |_| Status::cancelled("the client disconnected");
                wait_for_capacity(responses, answer.len()).await.map_err(gone)?;
                responses.send_data(answer, false).map_err(|e| gone(e.into()))?;
            }
            // Only an incomplete request is left, so the memory of a burst can go.
            buffer = BytesMut::from(&buffer[..]);
            let Some(data) = requests.data().await else { return Ok(()) };
            // clientv3 opens a new stream after UNAVAILABLE.
            let data = data.map_err(|error| Status::unavailable(error.to_string()))?;
            buffer.extend_from_slice(&data);
        }
    }

    async fn renew_one(&self, core: &CoreHandle, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let (collection, query) = (self.collection.clone(), Query::Renew(vec![LeaseId(id)]));
        let query_request = Request::Query { collection, query };
        if !self.api.handle().caller().may_submit(&query_request) {
            // The caller may still have permission for all keys of this lease.
            return self.renew_lease(id).await;
        }
        // Renewals get priority: all of a client's leases queue behind this one, and expire if it is delayed.
        core.wait_for_admission(&mut AdmissionTicket::with_priority()).await;
        let (sender, reply) = oneshot::channel();
        let answer = move |reply| {
            // This fails only if the stream has ended.
            let _ = sender.send(reply);
        };
        // The request has no parent in a trace, and no timeout of its own.
        core.submit(self.api.account(), query_request, None, None, Box::new(answer));
        let Ok(Ok(reply)) = reply.await else {
            return Err(to_status(CollectionError::Closed(HandleError::NotAnswered)));
        };
        let (revision, ttl) = renewal_result(reply).map_err(to_status)?;
        // The answer shows that the collection has a leader, which a client may require.
        self.leadership.heard(revision);
        let header = self.header(revision).await?;
        // As in etcd, a TTL of 0 says that the lease does not exist.
        Ok(LeaseKeepAliveResponse { header, id, ttl: ttl.map_or(0, to_i64) })
    }
}
