//! Keeps an old site from serving its old data when it is restarted with `--standby-of`.
//!
//! The ring knows whether it is a standby only once it has a quorum, and then it already serves. So the data directory remembers.
//!
//! Invariant: a member starts with `--standby-of` only if it has always had that setting, and with the same value since a promotion.

use crate::run_error::RunError;
use config::Settings;
use config::backup::Location;
use errors::text::shell_path;
use errors::{Diagnostic, SETTING_INVALID};
use std::sync::Arc;
use storage::{DataDir, OsDisk};
use tracing::warn;

/// The node has had `--standby-of` at every start.
const STANDBY: &str = "standby";
const PROMOTED: &str = "standby-promoted";

/// The node has started as a standby of this destination. A promoted ring may keep that setting.
fn standby_of(location: &Location) -> String {
    format!("standby-of-{:08x}", crc32fast::hash(location.to_string().as_bytes()))
}

/// Fails if the node would serve although its settings ask for a standby. Otherwise it records these settings.
pub(super) fn check(dir: &DataDir, settings: &Settings, is_member: bool) -> Result<(), RunError> {
    let forget =
        |name| DataDir::remove_safeguard(Arc::new(OsDisk::for_directory(dir.path())), dir.path(), name);
    let Some(location) = settings.standby.as_ref().map(|standby| &standby.location) else {
        forget(STANDBY)?;
        return Ok(());
    };
    let is_repointed = dir.has_safeguard(PROMOTED)? && !dir.has_safeguard(&standby_of(location))?;
    if !is_member {
        forget(PROMOTED)?;
    } else if is_repointed || !dir.has_safeguard(STANDBY)? {
        let path = shell_path(dir.path());
        let cause =
            format!("{path} belongs to a ring that is no standby of {location}, and would serve its data");
        let fix = format!(
            "to make this site a standby, move {path} away at each of its nodes; to serve that data, remove --standby-of"
        );
        return Err(Diagnostic::new(SETTING_INVALID, "this node cannot become a standby", cause, fix).into());
    }
    dir.add_safeguard(STANDBY)?;
    Ok(dir.add_safeguard(&standby_of(location))?)
}

/// Takes this node's part in a standby, and records the promotion.
pub(super) async fn follow(api: service::Api, dir: Option<DataDir>) {
    let is_promoted = service::backup::standby::run(api).await;
    if is_promoted && let Some(dir) = dir {
        let recorded = tokio::task::spawn_blocking(move || dir.add_safeguard(PROMOTED)).await;
        if let Ok(Err(error)) = recorded {
            warn!(%error, "cannot record the promotion in the data directory");
        }
    }
}
