//! The calls of a bank's client, through the gRPC stubs of either system.
//!
//! A client of etcd reads in one call, and commits if the revisions are unchanged, as etcd's STM does. No
//! client pauses before a retry.

use super::points::Points;
use proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::kv_client::KvClient as EtcdClient;
use proto::etcd::etcdserverpb::{self as etcd, request_op, response_op};
use proto::v1::kv_client::KvClient;
use proto::v1::point_request::Decider;
use proto::v1::transactions_client::TransactionsClient;
use proto::v1::{self, CommitRequest, ExecuteRequest, ExecuteResponse, operation, operation_result, value};
use std::sync::Arc;
use tonic::Status;
use tonic::transport::Channel;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BankApi {
    /// Commits with a point.
    Commit,
    /// Commits without an id.
    Execute,
    Etcd,
}

/// Where a bank of kvnode keeps its accounts. Its collection has the bank's name.
#[derive(Clone, Debug)]
pub(crate) enum Accounts {
    Plain,
    /// In plain keys, which are written only while this lock of the collection is held.
    Fenced(v1::Guard),
    InCollection,
}

/// An account and the amount that is added to it. With 0, the account is only read.
pub(crate) type Posting = (u32, i64);

/// One client. Each call is one attempt, which fails with `ABORTED` after a conflict.
#[derive(Clone)]
pub(crate) struct Teller {
    pub(crate) api: BankApi,
    pub(crate) channel: Channel,
    /// The prefix of the accounts' keys, which a slash follows.
    pub(crate) bank: String,
    pub(crate) accounts: Accounts,
    pub(crate) points: Arc<Points>,
}

impl Teller {
    /// A client of plain keys, with points of its own.
    pub(crate) fn new(api: BankApi, channel: Channel, bank: &str) -> Teller {
        Teller { api, channel, bank: bank.to_owned(), accounts: Accounts::Plain, points: Arc::default() }
    }

    pub(super) fn key(&self, account: u32) -> String {
        format!("{}/{account:04}", self.bank)
    }

    /// The new balances of the accounts that these postings change.
    pub(super) fn writes(
        &self,
        postings: &[Posting],
        balances: Vec<i64>,
    ) -> impl Iterator<Item = (String, i64)> {
        let written = postings.iter().copied().zip(balances).filter(|((_, amount), _)| *amount != 0);
        written.map(|((account, amount), balance)| (self.key(account), balance + amount))
    }

    pub(crate) async fn read_then_commit(&self, postings: &[Posting], conflicts: u32) -> Result<(), Status> {
        if matches!(self.accounts, Accounts::InCollection) {
            return self.transfer_items(postings, conflicts).await;
        }
        let keys = postings.iter().map(|(account, _)| self.key(*account)).collect::<Vec<_>>();
        if self.api == BankApi::Etcd {
            let (balances, unchanged) = self.etcd_read(keys).await?;
            return self
                .etcd_txn(unchanged, self.writes(postings, balances).map(etcd_put).collect())
                .await
                .map(drop);
        }
        let request = ExecuteRequest { conflicts, ..Default::default() };
        let read = self
            .execute(ExecuteRequest { operations: keys.into_iter().map(get).collect(), ..request.clone() })
            .await?;
        let operations = self.writes(postings, balances(&read)?).map(put).collect();
        if self.api != BankApi::Commit {
            let commit_id = commit_id().into();
            return self
                .execute(ExecuteRequest { log: read.log, operations, commit: true, commit_id, ..request })
                .await
                .map(drop);
        }
        let (mut commit, mut decider) =
            (CommitRequest { log: read.log, operations, conflicts, ..Default::default() }, None);
        if let Accounts::Fenced(lock) = &self.accounts {
            (commit.collection, commit.holding) = (self.bank.clone(), vec![lock.clone()]);
            decider = Some(Decider::Collection(self.bank.clone()));
        }
        self.points.commit(&self.channel, decider, commit).await
    }

    /// Commits operations in one call. `least` is the lowest account that they write.
    async fn commit_at_once(
        &self,
        least: u32,
        operations: Vec<v1::Operation>,
        conflicts: u32,
    ) -> Result<(), Status> {
        if self.api == BankApi::Execute {
            return self.execute(one_call(operations, conflicts)).await.map(drop);
        }
        let commit = CommitRequest { operations, conflicts, ..Default::default() };
        self.points.commit(&self.channel, Some(Decider::Key(self.key(least))), commit).await
    }

    /// etcd cannot add, so its client reads first.
    pub(crate) async fn add(&self, postings: [Posting; 2], conflicts: u32) -> Result<(), Status> {
        if self.api == BankApi::Etcd {
            return self.read_then_commit(&postings, conflicts).await;
        }
        let additions = postings.map(|(account, amount)| {
            let request = v1::AddOnNumberRequest { key: self.key(account), by: Some(integer(amount)) };
            v1::Operation::from(operation::Kind::AddOnNumber(request))
        });
        self.commit_at_once(postings[0].0.min(postings[1].0), additions.to_vec(), conflicts).await
    }

    pub(crate) async fn read_all(&self, accounts: u32, conflicts: u32) -> Result<Vec<i64>, Status> {
        let keys = (0..accounts).map(|account| self.key(account));
        match self.api {
            BankApi::Etcd => Ok(self.etcd_read(keys.collect()).await?.0),
            _ if matches!(self.accounts, Accounts::InCollection) => {
                Ok(self.read_items(keys.collect()).await?.0)
            }
            BankApi::Commit | BankApi::Execute => {
                balances(&self.execute(one_call(keys.map(get).collect(), conflicts)).await?)
            }
        }
    }

    pub(crate) async fn write_all(&self, accounts: u32, balance: i64, conflicts: u32) -> Result<(), Status> {
        let writes = (0..accounts).map(|account| (self.key(account), balance));
        match self.api {
            BankApi::Etcd => self.etcd_txn(Vec::new(), writes.map(etcd_put).collect()).await.map(drop),
            _ if matches!(self.accounts, Accounts::InCollection) => self.write_items(writes).await,
            BankApi::Commit | BankApi::Execute => {
                self.commit_at_once(0, writes.map(put).collect(), conflicts).await
            }
        }
    }

    /// Lists the accounts' keys, and returns their number.
    pub(crate) async fn list(&self) -> Result<usize, Status> {
        let (prefix, channel) = (format!("{}/", self.bank), self.channel.clone());
        if matches!(self.api, BankApi::Etcd) {
            let range_end = format!("{}0", self.bank).into();
            let request =
                etcd::RangeRequest { key: prefix.into(), range_end, keys_only: true, ..Default::default() };
            return Ok(EtcdClient::new(channel).range(request).await?.into_inner().kvs.len());
        }
        let request = v1::ListKeysRequest { prefix, ..Default::default() };
        Ok(KvClient::new(channel).list_keys(request).await?.into_inner().keys.len())
    }

    async fn execute(&self, request: ExecuteRequest) -> Result<ExecuteResponse, Status> {
        let is_commit = request.commit;
        let response = TransactionsClient::new(self.channel.clone()).execute(request).await?.into_inner();
        if response.committed == is_commit {
            Ok(response)
        } else {
            Err(Status::internal(format!("the operation on {:?} failed", response.failed_key)))
        }
    }

    /// The balances, and the conditions that they are unchanged.
    async fn etcd_read(&self, keys: Vec<String>) -> Result<(Vec<i64>, Vec<etcd::Compare>), Status> {
        let range = |key: String| {
            request_op::Request::RequestRange(etcd::RangeRequest { key: key.into(), ..Default::default() })
        };
        let responses = self.etcd_txn(Vec::new(), keys.into_iter().map(range).collect()).await?;
        let read = responses.into_iter().map(|op| {
            let response_op::Response::ResponseRange(mut range) = op.response? else { return None };
            let found = range.kvs.pop()?;
            let unchanged = etcd::Compare {
                key: found.key,
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(found.mod_revision)),
                ..Default::default()
            };
            Some((i64::from_be_bytes(found.value[..].try_into().ok()?), unchanged))
        });
        read.collect::<Option<_>>().ok_or_else(no_balance)
    }

    async fn etcd_txn(
        &self,
        compare: Vec<etcd::Compare>,
        requests: Vec<request_op::Request>,
    ) -> Result<Vec<etcd::ResponseOp>, Status> {
        let success =
            requests.into_iter().map(|request| etcd::RequestOp { request: Some(request) }).collect();
        let request = etcd::TxnRequest { compare, success, failure: Vec::new() };
        let response = EtcdClient::new(self.channel.clone()).txn(request).await?.into_inner();
        if response.succeeded {
            Ok(response.responses)
        } else {
            Err(Status::aborted("a revision has changed"))
        }
    }
}

fn commit_id() -> Vec<u8> {
    rand::random::<[u8; 16]>().to_vec()
}

fn one_call(operations: Vec<v1::Operation>, conflicts: u32) -> ExecuteRequest {
    ExecuteRequest { operations, commit: true, conflicts, ..Default::default() }
}

pub(super) fn integer(number: i64) -> v1::Value {
    v1::Value { kind: Some(value::Kind::IntegerValue(number)) }
}

fn get(key: String) -> v1::Operation {
    v1::Operation::from(operation::Kind::Get(v1::GetRequest { key, ..Default::default() }))
}

fn put((key, balance): (String, i64)) -> v1::Operation {
    let request = v1::PutRequest { key, value: Some(integer(balance)), ..Default::default() };
    v1::Operation::from(operation::Kind::Put(request))
}

fn etcd_put((key, balance): (String, i64)) -> request_op::Request {
    let value = balance.to_be_bytes().to_vec().into();
    request_op::Request::RequestPut(etcd::PutRequest { key: key.into(), value, ..Default::default() })
}

fn balances(response: &ExecuteResponse) -> Result<Vec<i64>, Status> {
    let read = response.results.iter().map(|result| {
        let Some(operation_result::Kind::Get(found)) = &result.kind else { return None };
        let Some(value::Kind::IntegerValue(balance)) = found.value.as_ref()?.kind else { return None };
        Some(balance)
    });
    read.collect::<Option<_>>().ok_or_else(no_balance)
}

pub(super) fn no_balance() -> Status {
    Status::internal("an account has no balance")
}
