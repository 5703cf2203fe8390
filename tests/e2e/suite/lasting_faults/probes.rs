//! Requests and readiness checks at the healthy members. They are sent at a fixed rate, however long the
//! answers take.

use super::cluster::{Cluster, Store};
use harness::Res;
use harness::daemon::output;
use harness::direct::Direct;
use harness::grpc::text;
use harness::poll::ensure;
use proto::v1::PutRequest;
use proto::v1::kv_client::KvClient;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

/// A request that takes longer has failed.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
const READINESS_INTERVAL: Duration = Duration::from_secs(1);

/// When a request was sent, and its error if it failed.
pub(super) type Sample = (Instant, Res<()>);

pub(super) struct Probes {
    stop: CancellationToken,
    requests: Vec<JoinHandle<Vec<Sample>>>,
    readiness: Vec<JoinHandle<Vec<Sample>>>,
}

impl Probes {
    pub(super) fn start(cluster: &Cluster, members: impl Iterator<Item = usize>) -> Probes {
        let mut probes =
            Probes { stop: CancellationToken::new(), requests: Vec::new(), readiness: Vec::new() };
        for index in members {
            let (client, store, check) =
                (cluster.client(index), cluster.store, cluster.readiness_check(index));
            let request = move |number| request(client.clone(), store, format!("/probe/{index}/{number}"));
            let requests = repeat(index, REQUEST_INTERVAL, probes.stop.clone(), request);
            probes.requests.push(cluster.runtime.spawn(requests));
            let checks = repeat(index, READINESS_INTERVAL, probes.stop.clone(), move |_| run(&check));
            probes.readiness.push(cluster.runtime.spawn(checks));
        }
        probes
    }

    /// Waits for the outstanding answers. Returns the samples of the requests, and those of the readiness
    /// checks.
    pub(super) fn finish(self, cluster: &Cluster) -> Res<(Vec<Sample>, Vec<Sample>)> {
        self.stop.cancel();
        let join = |tasks: Vec<JoinHandle<Vec<Sample>>>| -> Res<Vec<Sample>> {
            let samples =
                tasks.into_iter().map(|task| cluster.runtime.block_on(task).map_err(|e| e.to_string()));
            Ok(samples.collect::<Res<Vec<_>>>()?.concat())
        };
        Ok((join(self.requests)?, join(self.readiness)?))
    }
}

async fn repeat<A>(
    member: usize,
    interval: Duration,
    stop: CancellationToken,
    probe: impl Fn(u64) -> A,
) -> Vec<Sample>
where
    A: Future<Output = Res<()>> + Send + 'static,
{
    let mut samples = JoinSet::new();
    for number in (0..).take_while(|_| !stop.is_cancelled()) {
        let answer = probe(number);
        samples.spawn(
            async move { (Instant::now(), answer.await.map_err(|e| format!("member {member}: {e}"))) },
        );
        stop.run_until_cancelled(tokio::time::sleep(interval)).await;
    }
    samples.join_all().await
}

/// Writes a key through etcd's API, and reads it back. kvnode has that key space in one partition, so it also
/// gets a plain key, which may be in any.
async fn request(client: Direct, store: Store, key: String) -> Res<()> {
    client.etcd_put(&key, key.as_bytes(), 0).await?;
    let found = client.etcd_get(&key).await?;
    ensure(found.as_deref() == Some(key.as_bytes()), || format!("{key} was written, and is {found:?}"))?;
    if store == Store::Kvnode {
        let put = |channel| {
            let request =
                PutRequest { key: key.clone(), value: Some(text("probe")), ..PutRequest::default() };
            async move { KvClient::new(channel).put(request).await }
        };
        client.call(put).await?;
    }
    Ok(())
}

fn run(check: &Command) -> impl Future<Output = Res<()>> + use<> {
    let mut command = Command::new(check.get_program());
    command.args(check.get_args());
    async {
        tokio::task::spawn_blocking(move || output(&mut command).map(drop))
            .await
            .map_err(|e| e.to_string())?
    }
}
