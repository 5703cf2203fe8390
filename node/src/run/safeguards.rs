//! Keeps a dropped setting from opening the data of a node that was secured.
//!
//! A *safeguard* is a protection such as TLS or a login. The data directory remembers each one with which its
//! node has run, and the node refuses to start without it.
//!
//! Invariant: a start only adds to the safeguards that a directory remembers. Only `kvnode data unsecure`
//! removes them.

use crate::run_error::RunError;
use config::Settings;
use config::safeguard::Safeguard;
use errors::text::shell_word;
use errors::{Diagnostic, SETTING_INVALID};
use storage::DataDir;
use tracing::warn;

/// Fails if the directory remembers a safeguard that the settings do not turn on.
pub(super) fn check(dir: &DataDir, settings: &Settings) -> Result<(), RunError> {
    for safeguard in Safeguard::ALL {
        if !settings.safeguards.contains(&safeguard) && dir.has_safeguard(safeguard.name())? {
            let (path, what) = (dir.path().display().to_string(), safeguard.description());
            let message = format!("this node's data was secured with {what}");
            let cause = format!("the node of {path} last ran with {what}, and would now serve without");
            let fix = format!(
                "set {} again; to run without {what} on purpose, first run: kvnode data unsecure {}",
                flags(safeguard),
                shell_word(&path)
            );
            return Err(Diagnostic::new(SETTING_INVALID, message, cause, fix).into());
        }
    }
    Ok(())
}

fn flags(safeguard: Safeguard) -> &'static str {
    match safeguard {
        Safeguard::Secret => "--secret-file or KVNODE_SECRET",
        Safeguard::Login => "--root-token-file or --users",
        Safeguard::Tls => "--ca-file, --cert-file and --key-file",
        Safeguard::ClientCertificates => "--tls mutual",
    }
}

/// Records the safeguards of this start. A failure only logs a warning, because a node with a full disk must
/// still start.
pub(super) fn remember(dir: &DataDir, settings: &Settings) {
    for safeguard in &settings.safeguards {
        if let Err(error) = dir.add_safeguard(safeguard.name()) {
            warn!(%error, "cannot record in the data directory that this node has {}", safeguard.description());
        }
    }
}
