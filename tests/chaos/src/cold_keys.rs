//! Cold keys: written once, then left untouched through many rounds of faults. They reveal silent data loss
//! that keys which are constantly overwritten would hide.

use crate::endpoint::NodeEndpoints;
use harness::Res;
use sim::rng::SimRng;
use std::collections::BTreeMap;
use std::time::Duration;
use store::Value;
use tokio::runtime::Runtime;

const WRITTEN_PER_ROUND: u64 = 8;
const READ_PER_ROUND: usize = 24;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct ColdKeys {
    known: BTreeMap<String, (Value, u64)>,
}

impl ColdKeys {
    pub(crate) fn clear(&mut self) {
        self.known.clear();
    }

    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    pub(crate) fn any(&self) -> Option<String> {
        self.known.keys().next_back().cloned()
    }

    pub(crate) fn write(
        &mut self,
        runtime: &Runtime,
        endpoints: &NodeEndpoints,
        round: u64,
        draw: &mut SimRng,
    ) {
        for i in 0..WRITTEN_PER_ROUND {
            let (key, value) = (format!("cold-{round}-{i}"), Value::string(&format!("{round}/{i}")));
            let Some(node) = draw.pick(&endpoints.open()) else { return };
            let put = async { node.client().await?.put(&key, value.clone()).await };
            if let Ok(version) = runtime.block_on(put) {
                self.known.insert(key, (value, version));
            }
        }
    }

    /// Reads back a sample of the keys, or all of them, each at a random node.
    pub(crate) fn verify(
        &self,
        runtime: &Runtime,
        endpoints: &NodeEndpoints,
        draw: &mut SimRng,
        all: bool,
    ) -> Res<()> {
        let keys: Vec<&String> = self.known.keys().collect();
        let chosen: Vec<&String> =
            if all { keys } else { (0..READ_PER_ROUND).filter_map(|_| draw.pick(&keys)).collect() };
        for key in chosen {
            let Some(want) = self.known.get(key) else { continue };
            let Some(node) = draw.pick(&endpoints.open()) else { return Err("no node serves".to_owned()) };
            let read = runtime.block_on(async {
                let began = tokio::time::Instant::now();
                loop {
                    let got = async { node.client().await?.get(key).await };
                    match got.await {
                        Ok(entry) => return Ok(entry.map(|e| (e.value, e.version))),
                        Err(e) if began.elapsed() > READ_TIMEOUT => return Err(e.to_string()),
                        Err(_) => {}
                    }
                }
            });
            match read {
                Ok(Some(got)) if got == *want => {}
                Ok(got) => {
                    let at = &node.endpoint;
                    return Err(format!("LOST: {key} was acknowledged as {want:?}, {at} answers {got:?}"));
                }
                Err(e) => return Err(format!("{key} is not answered within {READ_TIMEOUT:?}: {e}")),
            }
        }
        Ok(())
    }
}
