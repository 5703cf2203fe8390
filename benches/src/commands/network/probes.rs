//! Small calls at the first two servers. They start at a fixed rate, so a stall counts for as long as it
//! lasts.

use super::cluster::Cluster;
use benches::VALUE_BYTES;
use benches::closed_loop::{LoadResult, gather};
use harness::Res;
use std::time::{Duration, Instant};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

const INTERVAL: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Even, so that each key is always used at the same server.
const KEYS: u32 = 100;

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Put,
    Get,
}

/// Writes each key, which opens the sessions that later writes use.
pub(super) fn warm_up(cluster: &Cluster) -> Res<()> {
    (0..KEYS).zip(cluster.connect()?.into_iter().cycle()).try_for_each(|(number, channel)| {
        cluster.runtime.block_on(cluster.system.put(channel, key(number), vec![b'v'; VALUE_BYTES]))
    })
}

fn key(number: u32) -> String {
    format!("probe-{number}")
}

/// Makes calls for this long.
pub(super) fn measure(cluster: &mut Cluster, call: Call, time: Duration) -> Res<LoadResult> {
    during(cluster, call, |_| std::thread::sleep(time)).map(|(result, ())| result)
}

/// Makes calls while `work` runs.
pub(super) fn during<T>(
    cluster: &mut Cluster,
    call: Call,
    work: impl FnOnce(&mut Cluster) -> T,
) -> Res<(LoadResult, T)> {
    let (system, channels) = (cluster.system, cluster.connect()?);
    let (running, mut ended) = oneshot::channel::<()>();
    let probes = cluster.runtime.spawn(async move {
        let (mut calls, mut ticks, began) = (JoinSet::new(), interval(INTERVAL), Instant::now());
        for (number, channel) in (0..KEYS).cycle().zip(channels.into_iter().cycle()) {
            ticks.tick().await;
            if ended.try_recv() == Err(TryRecvError::Closed) {
                break;
            }
            let call = async move {
                match call {
                    Call::Put => system.put(channel, key(number), vec![b'v'; VALUE_BYTES]).await,
                    Call::Get => system.get(channel, key(number)).await,
                }
            };
            calls.spawn(async move {
                let mut result = LoadResult::default();
                result.record(async { timeout(CALL_TIMEOUT, call).await.map_err(|e| e.to_string())? }).await;
                result
            });
        }
        gather(calls, began).await
    });
    let outcome = work(cluster);
    drop(running);
    let result = cluster.runtime.block_on(probes).map_err(|e| e.to_string())?;
    if let Some(reason) = &result.reason {
        eprintln!("{} calls of {} failed, for example: {reason}", result.failed, system.label());
    }
    Ok((result, outcome))
}
