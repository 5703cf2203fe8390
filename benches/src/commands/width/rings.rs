//! The Rust client on a large and a small memory-only ring.

use super::meter::{IDLE_TIME, Meter, Round};
use super::rows::{Call, Interface, LOADED, RING_KEYS};
use super::rust;
use benches::metrics::settled;
use client::Client;
use harness::{Res, Ring};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::block_in_place;
use tokio::time::sleep;

const SETTLES_WITHIN: Duration = Duration::from_mins(2);

struct LoadedRing {
    client: Client,
    meter: Meter,
    _ring: Ring,
}

impl LoadedRing {
    async fn start(via: Interface) -> Res<LoadedRing> {
        let plan = if via == Interface::LargeRing {
            Ring::processes_from(20, 12)
        } else {
            Ring::processes_from(40, 3)
        };
        let ring = settled(block_in_place(|| plan.timeout(SETTLES_WITHIN).start())?)?;
        let client = ring.client(0..ring.size()).connect().await.map_err(|e| e.to_string())?;
        rust::fill(&client, LOADED, RING_KEYS).await.map_err(|e| e.to_string())?;
        sleep(IDLE_TIME).await;
        let mut meter = Meter::new(ring.pids());
        meter.measure_idle_use().await?;
        Ok(LoadedRing { client, meter, _ring: ring })
    }

    async fn call(&self, call: &Call) -> Res<()> {
        call.check(
            rust::call(&self.client, Interface::Rust, call, &call.key(0)).await.map_err(|e| e.to_string())?,
        )
    }
}

/// The rings that have been started.
#[derive(Default)]
pub(super) struct Rings(BTreeMap<Interface, LoadedRing>);

impl Rings {
    /// The nodes' CPU time for one call, in ms. A ring is replaced after a failure.
    pub(super) async fn measure(&mut self, via: Interface, call: &Call, round: &Round) -> Res<f64> {
        let ring = match self.0.remove(&via) {
            Some(ring) => ring,
            None => LoadedRing::start(via).await?,
        };
        // The first listings renew the votes that elections have outdated.
        for _ in 0..5 {
            ring.call(call).await?;
        }
        let start = ring.meter.start(round).await?;
        for _ in 0..round.runs {
            ring.call(call).await?;
        }
        let ms = ring.meter.finish(start, round).await?;
        self.0.insert(via, ring);
        Ok(ms)
    }
}
