//! A ring of three nodes in this process, with real sockets.

use client::{Client, Value};
use harness::address::addresses;
use kvnode::run::run;
use kvnode::settings::{Listen, RunSettings};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Three nodes in this process. Dropping the value stops them.
pub(crate) struct Ring {
    pub(crate) nodes: JoinSet<()>,
    /// The client addresses of the nodes.
    pub(crate) clients: Vec<String>,
}

/// Starts a ring and waits until it accepts a write.
pub(crate) async fn ring() -> Ring {
    ring_with(|_, settings| settings).await
}

/// Starts a ring after `change` has adjusted each node's settings. Nodes are numbered from 1.
pub(crate) async fn ring_with(change: impl Fn(u8, RunSettings) -> RunSettings) -> Ring {
    let ips = addresses::<3>();
    let mut ring = Ring { nodes: JoinSet::new(), clients: Vec::new() };
    for (i, ip) in (1..).zip(ips) {
        let client = SocketAddr::from((ip, 8000));
        let join = if i == 1 { Vec::new() } else { vec![format!("{}:14195", ips[0]).parse().unwrap()] };
        let settings = RunSettings {
            listen: Listen::At(SocketAddr::from((ip, 14195))),
            http_listen: Some(client),
            join,
            create: i == 1,
            ..RunSettings::default()
        };
        let settings = change(i, settings);
        ring.nodes.spawn(async move {
            let _ = run(settings).await;
        });
        ring.clients.push(client.to_string());
    }
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        if let Ok(kv) = Client::connect(ring.clients.clone()).await
            && let Ok(status) = kv.status().await
            && status.members_alive == 3
            && kv.put("ready", Value::int(1)).await.is_ok()
        {
            return ring;
        }
        assert!(Instant::now() < until, "the ring did not form");
        sleep(Duration::from_millis(50)).await;
    }
}
