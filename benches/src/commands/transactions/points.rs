//! Commits through `Transactions.Commit`, with a cache of points like that of the client libraries.

use proto::v1::point_request::Decider;
use proto::v1::transactions_client::TransactionsClient;
use proto::v1::{self, CommitRequest};
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The points of one ring, each with the end of its lifetime.
#[derive(Debug, Default)]
pub(crate) struct Points(Mutex<HashMap<Decider, (v1::CommitPoint, Instant)>>);

impl Points {
    fn insert(&self, decider: Decider, point: v1::CommitPoint, asked_at: Instant) {
        let until = asked_at + Duration::from_millis(point.lifetime_milliseconds.into());
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(decider, (point, until));
    }

    async fn get(&self, channel: &Channel, decider: &Decider) -> Result<v1::CommitPoint, Status> {
        let now = Instant::now();
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(decider).cloned();
        if let Some((point, _)) = cached.filter(|(_, until)| now < *until) {
            return Ok(point);
        }
        let point =
            fetch(channel, v1::PointRequest { decider: Some(decider.clone()), ..Default::default() }).await?;
        self.insert(decider.clone(), point.clone(), now);
        Ok(point)
    }

    /// Commits with the point that the request has, with that of a decider, or with that of its log. A
    /// conflict is `ABORTED`.
    pub(super) async fn commit(
        &self,
        channel: &Channel,
        decider: Option<Decider>,
        mut request: CommitRequest,
    ) -> Result<(), Status> {
        if let Some(decider) = decider.as_ref().filter(|_| request.point.is_empty()) {
            request.point = self.get(channel, decider).await?.point;
        }
        request.commit_id = rand::random::<[u8; 16]>().to_vec().into();
        let sent_at = Instant::now();
        let response = TransactionsClient::new(channel.clone()).commit(request).await?.into_inner();
        if let Some((decider, point)) = decider.zip(response.next_point) {
            self.insert(decider, point, sent_at);
        }
        let Some(denial) = response.denial else { return Ok(()) };
        let is_conflict = denial.metadata.get("code").is_some_and(|code| code == "KV-TX-001");
        Err(Status::new(if is_conflict { Code::Aborted } else { Code::Internal }, denial.message))
    }
}

pub(super) async fn fetch(channel: &Channel, request: v1::PointRequest) -> Result<v1::CommitPoint, Status> {
    Ok(TransactionsClient::new(channel.clone()).point(request).await?.into_inner())
}
