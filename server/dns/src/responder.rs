//! Answers a DNS query. Names in this server's zone are answered by the *authority*. Others go to the
//! *recursors*, the resolvers of `--dns-recursor`, if the client asks for that and may use them.

use crate::query::Query;
use crate::recursor::Recursors;
use crate::response::{self, Answer, Transport};
use config::discovery::Recursion;
use futures_util::future::BoxFuture;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RData, RecordType};
use runtime::budget::Budget;
use std::net::IpAddr;
use std::sync::Arc;
use tracing::debug;

/// The source of a zone's records.
pub trait Authority: Send + Sync {
    /// The name of the zone.
    fn apex(&self) -> &Name;

    /// Answers a query that arrived at `local_ip`.
    fn answer<'a>(&'a self, query: &'a Query, local_ip: IpAddr) -> BoxFuture<'a, Answer>;
}

/// A query, and how it arrived.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) query: Query,
    pub(crate) client_ip: IpAddr,
    pub(crate) local_ip: IpAddr,
    pub(crate) transport: Transport,
}

/// What the transports answer from.
pub(crate) struct Responder {
    authority: Box<dyn Authority>,
    recursors: Recursors,
    pub(crate) budget: Arc<Budget>,
}

impl Responder {
    pub(crate) fn new(authority: Box<dyn Authority>, recursion: Recursion, budget: Arc<Budget>) -> Responder {
        Responder { authority, recursors: Recursors::new(recursion, &budget), budget }
    }

    pub(crate) fn is_about_zone(&self, query: &Query) -> bool {
        query.question.as_ref().is_some_and(|question| self.authority.apex().zone_of(&question.name))
    }

    /// The encoded response. `None` if it cannot be encoded, and the client then gets none.
    pub(crate) async fn respond(&self, request: &Request) -> Option<Vec<u8>> {
        let offers_recursion = self.recursors.serves(request.client_ip);
        let answer = self.answer(request, offers_recursion && request.query.header.recursion_desired).await;
        let encoded =
            response::encode(&request.query, Answer { offers_recursion, ..answer }, request.transport);
        encoded.inspect_err(|error| debug!(%error, "cannot encode a DNS response")).ok()
    }

    async fn answer(&self, Request { query, local_ip, .. }: &Request, recurses: bool) -> Answer {
        let question = match query.validate() {
            Ok(question) => question,
            Err(code) => return Answer::failure(code),
        };
        if !self.is_about_zone(query) {
            return match recurses {
                true => self.recursors.resolve(&question.name, question.query_type, query).await,
                false => Answer::failure(ResponseCode::Refused),
            };
        }
        let mut answer = self.authority.answer(query, *local_ip).await;
        // A stub resolver does not follow an alias itself, so one that leads out of the zone is resolved
        // here.
        if let Some(RData::CNAME(alias)) = answer.records.last().map(|record| &record.data)
            && recurses
            && question.query_type != RecordType::CNAME
            && !self.authority.apex().zone_of(alias)
        {
            let rest = self.recursors.resolve(alias, question.query_type, query).await;
            answer.append(rest);
        }
        answer
    }
}
