//! Keeps an old site from serving its old data when it is restarted with `--standby-of`.
//!
//! The ring knows whether it is a standby only once it has a quorum, and then it already serves. So the data directory remembers.
//!
//! Invariant: a member starts with `--standby-of` only if it has followed that destination, or is a standby that was never opened.

use crate::run_error::RunError;
use config::Settings;
use config::backup::Location;
use errors::text::shell_path;
use errors::{Diagnostic, SETTING_INVALID};
use storage::DataDir;
use tracing::warn;

/// The node has started as a standby.
const STANDBY: &str = "standby";
/// Since then, it was promoted or has run without `--standby-of`.
const OPENED: &str = "standby-opened";

/// The node has started as a standby of this destination. A promoted ring may keep that setting.
fn standby_of(location: &Location) -> String {
    format!("standby-of-{:08x}", crc32fast::hash(location.to_string().as_bytes()))
}

/// Fails if the node would serve although its settings ask for a standby. Otherwise it records these settings.
pub(super) fn check(dir: &DataDir, settings: &Settings, is_member: bool) -> Result<(), RunError> {
    let was_standby = dir.has_safeguard(STANDBY)?;
    let Some(location) = settings.standby.as_ref().map(|standby| &standby.location) else {
        if was_standby {
            remember_opened(dir);
        }
        return Ok(());
    };
    if dir.has_safeguard(&standby_of(location))? {
        return Ok(());
    }
    let is_still_standby = was_standby && !dir.has_safeguard(OPENED)?;
    if is_member && !is_still_standby {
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

/// Records that the node may serve clients. A failure only logs a warning, because a node with a full disk must still run.
fn remember_opened(dir: &DataDir) {
    if let Err(error) = dir.add_safeguard(OPENED) {
        warn!(%error, "cannot record in the data directory that this node is no longer a standby");
    }
}

/// Takes this node's part in a standby, and records the promotion.
pub(super) async fn follow(api: service::Api, dir: Option<DataDir>) {
    let is_promoted = service::backup::standby::run(api).await;
    if is_promoted && let Some(dir) = dir {
        _ = tokio::task::spawn_blocking(move || remember_opened(&dir)).await;
    }
}
