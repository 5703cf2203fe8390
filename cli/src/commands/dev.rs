//! `dev`: a throw-away node for an application's tests.
//!
//! Invariant: it takes no setting from the environment or a file, so it never joins a ring or writes to a
//! disk.

use crate::Serve;
use crate::backups::signal::stop_signal;
use clap::Args;
use config::Settings;
use core::time::Duration;
use errors::{Diagnostic, Exit};
use std::os::unix::process::parent_id;
use tokio::sync::oneshot;

/// A node with few partitions starts sooner, and clients see no difference.
const PARTITIONS: u32 = 16;
/// How often the parent is checked. The kernel's signal for a parent's death is not used, because it is sent
/// when the thread that started this process ends, even if the parent lives on.
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Run a throw-away node for tests, and print its address as JSON.
///
/// The node has free loopback ports, keeps its data in memory, and needs no login.
/// It ignores all settings, and ends with the process that started it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode dev\n  kvnode dev >node.json &")]
pub(crate) struct Dev {}

fn cannot_start(cause: impl ToString) -> Diagnostic {
    let fix = "raise the limits on processes and threads ('ulimit -u')";
    Diagnostic::new(errors::INTERNAL, "cannot run the node", cause.to_string(), fix)
}

impl Dev {
    pub(super) async fn run(self, serve: Serve) -> Result<Exit, Diagnostic> {
        let parent = parent_id();
        let flags = [
            ("listen", "127.0.0.1:0"),
            ("http-listen", "127.0.0.1:0"),
            ("replication-factor", "1"),
            ("io-threads", "0"),
            ("log", "warn"),
        ];
        let mut settings = Settings { is_dev: true, ..Settings::from_flags(&flags)? };
        settings.core.partitions = PARTITIONS;
        let (sender, ended) = oneshot::channel();
        let run_node = async {
            let thread = std::thread::Builder::new().name("dev".to_owned());
            thread.spawn(move || _ = sender.send(serve(settings))).map_err(cannot_start)?;
            ended.await.map_err(cannot_start)?
        };
        let orphaned = async {
            while parent_id() == parent {
                tokio::time::sleep(PARENT_POLL_INTERVAL).await;
            }
        };
        // It has nothing to hand over, so the process ends at once.
        tokio::select! {
            biased;
            () = stop_signal() => {}
            () = orphaned => {}
            ended = run_node => ended?,
        }
        Ok(Exit::Done)
    }
}
