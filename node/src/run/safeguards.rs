//! Keeps an empty setting from opening the data of a node that was secured.
//!
//! A shell turns a missing file or variable into an empty value, so that is taken for a mistake. A setting that is left out is
//! taken for a decision.

use crate::run_error::RunError;
use config::Settings;
use config::safeguard::SafeguardState;
use errors::{Diagnostic, SETTING_INVALID};
use storage::DataDir;
use tracing::warn;

/// Fails if the directory remembers a safeguard that an empty setting would turn off.
pub(super) fn check(dir: &DataDir, settings: &Settings) -> Result<(), RunError> {
    for (safeguard, state) in &settings.safeguards {
        if let SafeguardState::Empty(setting) = state
            && dir.has_safeguard(safeguard.name())?
        {
            let (path, what) = (dir.path().display(), safeguard.description());
            let message = format!("{setting} is empty, but this node's data was secured");
            let cause = format!("the node of {path} last ran with {what}, and would now serve without");
            let fix = format!(
                "give {setting} its value, and check the file or variable that it comes from; to run without {what} on purpose, \
                 remove {setting} instead of leaving it empty"
            );
            return Err(Diagnostic::new(SETTING_INVALID, message, cause, fix).into());
        }
    }
    Ok(())
}

/// Records the safeguards of this start. A failure only logs a warning, because a node with a full disk must still start.
pub(super) fn remember(dir: &DataDir, settings: &Settings) {
    for (safeguard, state) in &settings.safeguards {
        let (is_on, what) = (*state == SafeguardState::On, safeguard.description());
        match dir.set_safeguard(safeguard.name(), is_on) {
            Ok(was_on) if was_on && !is_on => warn!("this node last ran with {what}, and now runs without"),
            Ok(_) => {}
            Err(error) => warn!(%error, "cannot record in the data directory whether this node has {what}"),
        }
    }
}
