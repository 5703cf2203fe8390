//! Whether the ring has left the feature level of release 0.4.
//!
//! A node of that release would run the checks of an agent's host, end no session with its check, and misread the catalog's indexes.

use crate::response::Error;
use core::time::Duration;
use messages::api::Phase;
use messages::compat::Capability;
use messages::{Failure, Reply, Request};
use parking_lot::Mutex;
use service::Api;
use service::error::{closed, failure, unexpected};
use tokio::time::Instant;

const ANSWER_AGE_MAX: Duration = Duration::from_secs(1);

/// The last answer of the node, and its time.
#[derive(Default)]
pub(crate) struct Upgrade(Mutex<Option<(bool, Instant)>>);

impl Upgrade {
    pub(crate) async fn is_finished(&self, api: &Api) -> Result<bool, Error> {
        let known = self.0.lock().filter(|(is_finished, at)| *is_finished || at.elapsed() < ANSWER_AGE_MAX);
        if let Some((is_finished, _)) = known {
            return Ok(is_finished);
        }
        let reply = api.handle().request(Request::Status).await.map_err(closed)?;
        let Reply::Status(status) = reply else { return Err(unexpected(&reply).into()) };
        let is_finished = status.durability.feature_level.has(Capability::Agents);
        if status.phase == Phase::Member {
            *self.0.lock() = Some((is_finished, Instant::now()));
        }
        Ok(is_finished)
    }

    pub(crate) async fn require(&self, api: &Api) -> Result<(), Error> {
        if self.is_finished(api).await? {
            Ok(())
        } else {
            Err(failure(&Failure::UpgradeNotFinished, "").into())
        }
    }
}
