//! Under lasting faults, a lease ends neither early nor unboundedly late.

use harness::direct::Direct;
use harness::poll::{ensure, until};
use harness::ring::faults::Fault;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tonic::codegen::tokio_stream;

const KEY: &str = "lock";
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(20);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// Grants a lease through etcd's API and attaches [`KEY`] to it.
async fn grant(client: &Direct, ttl: Duration) -> Res<i64> {
    let request = LeaseGrantRequest { ttl: i64::try_from(ttl.as_secs()).map_err(|e| e.to_string())?, id: 0 };
    let lease =
        client.call(|channel| async move { LeaseClient::new(channel).lease_grant(request).await }).await?;
    client.etcd_put(KEY, b"held", lease.id).await.map(|()| lease.id)
}

async fn keep_renewing(client: Direct, id: i64) {
    let renew = |channel| async move {
        let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
        let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?;
        responses.get_mut().message().await.map(|_| responses)
    };
    loop {
        // Renewals fail while there is no quorum.
        let _ = client.call(renew).await;
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

/// Both followers are paused for longer than the TTL. The lease outlasts that, and expires once its renewals
/// stop.
pub(crate) fn lost_quorum() -> Res<()> {
    const TTL: Duration = Duration::from_secs(4);
    let (ring, runtime) = (Ring::namespaces(3)?.start()?, Runtime::new().map_err(|e| e.to_string())?);
    let replicas = ring.replicas("etcd")?;
    let client = Direct::new(ring.client([replicas[0]]), CALL_TIMEOUT);
    let is_held = || Ok::<_, String>(runtime.block_on(client.etcd_get(KEY))?.is_some());
    let signal_followers = |name| replicas[1..].iter().try_for_each(|&index| ring.node(index)?.signal(name));
    let renewals = runtime.spawn(keep_renewing(client.clone(), runtime.block_on(grant(&client, TTL))?));

    signal_followers("STOP")?;
    sleep(TTL + Duration::from_secs(3));
    signal_followers("CONT")?;
    until("the quorum is back", TIMEOUT, is_held)?;
    sleep(TTL + Duration::from_secs(1));
    ensure(until("a read", TIMEOUT, is_held)?, || "the lease has expired despite its renewals".to_owned())?;

    renewals.abort();
    until("the lease expires", TIMEOUT, || ensure(!is_held()?, || "its key exists".to_owned()))
}

/// The preferred leader crashes every few seconds, and each new leader restarts the TTL. The lease expires
/// nevertheless.
pub(crate) fn crash_loop() -> Res<()> {
    const TTL: Duration = Duration::from_secs(6);
    const UPTIME: Duration = Duration::from_secs(3);
    let (mut ring, runtime) = (Ring::namespaces(3)?.prepare()?, Runtime::new().map_err(|e| e.to_string())?);
    ring.use_data_dirs();
    ring.start_missing()?;
    let replicas = ring.replicas("etcd")?;
    let (crashing, client) = (replicas[0], Direct::new(ring.client([replicas[1]]), CALL_TIMEOUT));
    let began = Instant::now();
    runtime.block_on(grant(&client, TTL))?;
    for crashes in 1.. {
        ring.inject(Fault::Kill, crashing)?;
        sleep(Duration::from_millis(500));
        ring.spawn(crashing)?;
        sleep(UPTIME);
        if until("a read", TIMEOUT, || runtime.block_on(client.etcd_get(KEY)))?.is_none() {
            break;
        }
        let age = began.elapsed();
        ensure(age < 5 * TTL, || format!("a lease of {TTL:?} is alive after {age:?} and {crashes} crashes"))?;
    }
    ensure(began.elapsed() >= TTL, || format!("a lease of {TTL:?} has expired after {:?}", began.elapsed()))
}
