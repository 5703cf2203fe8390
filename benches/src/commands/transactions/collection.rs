//! The calls of a bank that uses a collection: for its accounts, or for the lock under which it transfers.

use super::bank::{BankApi, Posting, Teller, integer, no_balance};
use super::points;
use proto::v1::collections_client::CollectionsClient;
use proto::v1::point_request::Decider;
use proto::v1::{self, CommitRequest, EditRequest, edit_operation, edit_result, value};
use tonic::Status;

fn operation(kind: edit_operation::Kind) -> v1::EditOperation {
    kind.into()
}

fn span(key: String) -> Option<v1::Span> {
    Some(v1::Span { kind: Some(v1::span::Kind::Key(key)) })
}

fn put((key, balance): (String, i64)) -> v1::EditOperation {
    operation(edit_operation::Kind::Put(v1::PutItem {
        key,
        value: Some(integer(balance)),
        ..Default::default()
    }))
}

impl Teller {
    /// Takes a lock of the bank's collection, whose lease outlasts a round.
    pub(super) async fn lock(&self, name: String) -> Result<v1::Guard, Status> {
        let (mut service, collection) = (CollectionsClient::new(self.channel.clone()), self.bank.clone());
        let grant =
            v1::GrantRequest { collection: collection.clone(), ttl_seconds: 3600, ..Default::default() };
        let lease = service.grant(grant).await?.into_inner().lease;
        let request = v1::LockRequest { collection, name, lease, value: None };
        let v1::LockResponse { key, token } = service.lock(request).await?.into_inner();
        Ok(v1::Guard { kind: Some(v1::guard::Kind::Lock(v1::HeldLock { key, token })) })
    }

    async fn edit(&self, edit: EditRequest) -> Result<Vec<v1::EditResult>, Status> {
        let request = EditRequest { collection: self.bank.clone(), ..edit };
        let response = CollectionsClient::new(self.channel.clone()).edit(request).await?.into_inner();
        if response.succeeded { Ok(response.results) } else { Err(Status::aborted("a revision has changed")) }
    }

    pub(super) async fn write_items(
        &self,
        writes: impl Iterator<Item = (String, i64)>,
    ) -> Result<(), Status> {
        self.edit(EditRequest { then: writes.map(put).collect(), ..Default::default() }).await.map(drop)
    }

    /// The balances, and the revisions at which they were read.
    pub(super) async fn read_items(
        &self,
        keys: Vec<String>,
    ) -> Result<(Vec<i64>, Vec<v1::ItemRead>), Status> {
        let range = |key| {
            operation(edit_operation::Kind::Range(v1::RangeRequest { span: span(key), ..Default::default() }))
        };
        let results = self
            .edit(EditRequest { then: keys.into_iter().map(range).collect(), ..Default::default() })
            .await?;
        let read = results.into_iter().map(|result| {
            let edit_result::Kind::Range(mut range) = result.kind? else { return None };
            let item = range.items.pop()?;
            let value::Kind::IntegerValue(balance) = item.value?.kind? else { return None };
            Some((balance, v1::ItemRead { key: item.key, changed: item.changed }))
        });
        read.collect::<Option<_>>().ok_or_else(no_balance)
    }

    pub(super) async fn transfer_items(&self, postings: &[Posting], conflicts: u32) -> Result<(), Status> {
        let keys: Vec<String> = postings.iter().map(|(account, _)| self.key(*account)).collect();
        let (decider, has_points) =
            (Some(Decider::Collection(self.bank.clone())), self.api == BankApi::Commit);
        let mut commit = CommitRequest { collection: self.bank.clone(), conflicts, ..Default::default() };
        if has_points && conflicts > 0 {
            let reserving = v1::PointRequest {
                decider: decider.clone(),
                conflicts,
                reserved_keys: keys.clone(),
                ..Default::default()
            };
            commit.point = points::fetch(&self.channel, reserving).await?.point;
        }
        let (balances, reads) = self.read_items(keys).await?;
        let edit =
            EditRequest { then: self.writes(postings, balances).map(put).collect(), ..Default::default() };
        if has_points {
            return self
                .points
                .commit(&self.channel, decider, CommitRequest { reads, edit: Some(edit), ..commit })
                .await;
        }
        let unchanged = |read: v1::ItemRead| v1::Compare {
            span: span(read.key),
            target: Some(v1::compare::Target::Changed(read.changed)),
            ..Default::default()
        };
        self.edit(EditRequest { conditions: reads.into_iter().map(unchanged).collect(), ..edit })
            .await
            .map(drop)
    }
}
