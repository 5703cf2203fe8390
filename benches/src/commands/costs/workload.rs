//! The calls whose costs are counted.
//!
//! Every call goes to each node in turn, so exactly a third of the operations arrive at their leader,
//! wherever that is. Calls are sent in groups, as on a busy node. The number of wakeups, which the scheduler
//! decides, is then a small part of the cost.

use crate::commands::transactions::bank::{BankApi, Teller};
use benches::closed_loop::{BATCH, batch, read, write, write_of};
use benches::key_text;
use harness::Res;
use proto::v1::kv_client::KvClient;
use proto::v1::{BatchRequest, Operation, operation};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

/// The keys in the ring. Writing them fills the change logs, which a stopped clock lets a node trim only
/// once.
const KEYS: u32 = 20_000;
/// The transfers through each node. No two of them share an account.
const TRANSFERS: u32 = 256;
/// A node whose clock stands still never gives up an operation, so the client has to.
const GROUP_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CountedOperation {
    Put,
    Get,
    /// One key in a batch of writes.
    BatchKey,
    /// A transaction that reads two accounts in one call, and writes them in a second.
    Transfer,
}

/// Creates the accounts, and opens the client sessions of the transfers. A transaction needs a running clock
/// to wait for those.
pub(super) async fn open_bank(nodes: &[Channel]) -> Res<()> {
    teller(nodes[0].clone()).write_all(2 * TRANSFERS, 100, 0).await.map_err(|status| status.to_string())?;
    CountedOperation::Transfer.run(nodes).await.map(drop)
}

/// Fills the ring, and runs each workload once, which opens its client sessions.
pub(super) async fn prepare(nodes: &[Channel]) -> Res<()> {
    CountedOperation::BatchKey.call_each(&nodes[..1], KEYS / BATCH, 1).await?;
    for operation in CountedOperation::ALL {
        operation.run(nodes).await?;
    }
    Ok(())
}

fn teller(channel: Channel) -> Teller {
    Teller::new(BankApi::Execute, channel, "bank")
}

impl CountedOperation {
    pub(super) const ALL: [Self; 4] = [Self::Put, Self::Get, Self::BatchKey, Self::Transfer];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::BatchKey => "batch-key",
            Self::Transfer => "transfer",
        }
    }

    /// Runs the workload, and returns the number of its operations.
    pub(super) async fn run(self, nodes: &[Channel]) -> Res<u32> {
        match self {
            Self::Put | Self::Get => self.call_each(nodes, 24, 32).await,
            Self::BatchKey => Ok(BATCH * self.call_each(nodes, 12, 1).await?),
            Self::Transfer => self.call_each(nodes, TRANSFERS / 32, 32).await,
        }
    }

    /// Sends each node the same groups of calls, one group at a time, and returns the number of calls.
    async fn call_each(self, nodes: &[Channel], groups: u32, group_size: u32) -> Res<u32> {
        let mut count = 0;
        for node in nodes {
            for group in 0..groups {
                let calls: JoinSet<_> =
                    (0..group_size).map(|i| self.call(node.clone(), group * group_size + i)).collect();
                let results = timeout(GROUP_TIMEOUT, calls.join_all()).await;
                results
                    .map_err(|_| format!("a {} got no response", self.name()))?
                    .into_iter()
                    .collect::<Res<()>>()?;
                count += group_size;
            }
        }
        Ok(count)
    }

    async fn call(self, node: Channel, number: u32) -> Res<()> {
        match self {
            Self::Put => write(node, key_text(number)).await,
            Self::Get => read(node, key_text(number)).await,
            Self::BatchKey => {
                let put = |i| Operation::from(operation::Kind::Put(write_of(key_text(number * BATCH + i))));
                batch(KvClient::new(node), BatchRequest { operations: (0..BATCH).map(put).collect() }).await
            }
            Self::Transfer => {
                let postings = [(2 * number, -1), (2 * number + 1, 1)];
                teller(node).read_then_commit(&postings, 0).await.map_err(|status| status.to_string())
            }
        }
    }
}
