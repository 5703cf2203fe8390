//! Answers queries for the ring's DNS zone by asking a node over HTTP. The agent has no copy of the zone.

use bytes::Bytes;
use client::Client;
use core::time::Duration;
use dns_server::Authority;
use dns_server::over_http::{CONTENT_TYPE, PATH, SERVER_HEADER, ZONE_HEADER};
use dns_server::query::Query;
use dns_server::response::Answer;
use futures_util::future::BoxFuture;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::Name;
use http::{Request, header};
use std::net::IpAddr;
use tokio::time::timeout;

/// After this long without an answer, one more node is asked.
const HEDGE_DELAY: Duration = Duration::from_millis(400);
/// After this the response is SERVFAIL. Stub resolvers wait for 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct RemoteZone {
    client: Client,
    zone: String,
    apex: Name,
}

impl RemoteZone {
    pub(crate) fn new(client: Client, zone: String) -> RemoteZone {
        let apex = Name::from_labels(zone.split('.').map(str::as_bytes)).expect("the zone has been checked");
        RemoteZone { client, zone, apex }
    }

    /// Asks one node, and further ones if it is slow or answers SERVFAIL. `local_ip` is the address at which
    /// the query has reached the agent. `None` if no node gives another answer in time.
    async fn ask(&self, query: &Query, local_ip: IpAddr) -> Option<Answer> {
        // The node orders the records by the query's id, so the client's id is passed on. EDNS is always
        // asked for, because it carries the mark of a stale answer.
        let mut message = Message::new(query.header.id, MessageType::Query, OpCode::Query);
        message.add_query(query.question.clone()?).set_edns(Edns::new());
        let request = Request::post(PATH)
            .header(header::CONTENT_TYPE, CONTENT_TYPE)
            .header(ZONE_HEADER, &self.zone)
            .header(SERVER_HEADER, local_ip.to_string())
            .body(Bytes::from(message.to_vec().ok()?))
            .ok()?;
        let decode =
            |body: &[u8]| Some(Answer::decode(body)).filter(|answer| answer.code != ResponseCode::ServFail);
        // `u16::MAX` is the size of the largest DNS message.
        timeout(LOOKUP_TIMEOUT, self.client.send_hedged(&request, HEDGE_DELAY, u16::MAX.into(), decode))
            .await
            .ok()?
            .ok()
    }
}

impl Authority for RemoteZone {
    fn apex(&self) -> &Name {
        &self.apex
    }

    fn answer<'a>(&'a self, query: &'a Query, local_ip: IpAddr) -> BoxFuture<'a, Answer> {
        Box::pin(async move {
            self.ask(query, local_ip).await.unwrap_or_else(|| Answer::failure(ResponseCode::ServFail))
        })
    }
}
