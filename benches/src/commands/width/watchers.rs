//! The watchers of a row, and the count of their events.

use harness::Res;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Open watchers, which end when it is dropped.
pub(super) struct Watchers {
    pub(super) tasks: JoinSet<()>,
    /// Gets one message for each event.
    pub(super) sender: UnboundedSender<()>,
    events: UnboundedReceiver<()>,
}

impl Watchers {
    pub(super) fn new() -> Watchers {
        let (sender, events) = unbounded_channel();
        Watchers { tasks: JoinSet::new(), sender, events }
    }

    pub(super) async fn receive(&mut self, events: usize) -> Res<()> {
        for _ in 0..events {
            timeout(EVENT_TIMEOUT, self.events.recv()).await.map_err(|_| "a watcher has got no event")?;
        }
        Ok(())
    }
}
