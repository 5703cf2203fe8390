//! How long it takes from the start of the processes to the first committed write, and until all of them
//! serve.

use crate::campaign::Campaign;
use harness::Res;
use harness::grpc::{Grpc, text};
use std::time::{Duration, Instant};

/// The timeout grows with the ring, because its nodes share few CPUs.
fn start_timeout(nodes: usize) -> Duration {
    Duration::from_secs(20) + Duration::from_secs(1) * u32::try_from(nodes).unwrap_or(u32::MAX)
}

impl Campaign {
    /// Bootstraps one new ring per round, at unused addresses.
    pub(crate) fn starts(&mut self) -> Res<()> {
        let within = start_timeout(self.fleet.len());
        for _ in 0..self.options.rounds {
            let began = Instant::now();
            self.fleet.start_all()?;
            let endpoint =
                self.fleet.node_endpoints.all().get(1).map(|d| d.endpoint.clone()).unwrap_or_default();
            let client = Grpc::new(&endpoint)?;
            while client.put_value("first", text("write")).is_err() {
                if began.elapsed() > within {
                    self.tally.failures.push(format!("no write within {within:?}"));
                    break;
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            self.tally
                .time("time from start to the first committed write, at a joining node", began.elapsed());
            self.fleet.wait_fully_replicated(within)?;
            self.tally.time("time from start to full replication", began.elapsed());
            self.check_every_node()?;
            self.tally.rounds += 1;
            self.fleet.discard_ring()?;
            for place in 0..self.fleet.len() {
                self.fleet.assign_new_address(place)?;
            }
        }
        Ok(())
    }

    /// Writes a key at every node, and reads it at the next one.
    fn check_every_node(&mut self) -> Res<()> {
        let endpoints = self.fleet.node_endpoints.all();
        for (place, (at, next)) in endpoints.iter().zip(endpoints.iter().cycle().skip(1)).enumerate() {
            let (key, value) = (format!("place-{place}"), text(&at.endpoint));
            let began = Instant::now();
            let written = Grpc::new(&at.endpoint)?.put_value(&key, value.clone());
            written.map_err(|e| format!("{key} at {}: {e}", at.endpoint))?;
            let read = Grpc::new(&next.endpoint)?.value(&key)?;
            if read != value.kind {
                self.tally.failures.push(format!("{key}, written at {}, is {read:?}", at.endpoint));
            }
            self.tally.time("time to connect, write at a node and read at the next", began.elapsed());
        }
        Ok(())
    }
}
