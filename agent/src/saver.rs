//! Keeps the agent's files up to date, on a thread that may block. Concurrent changes share one write.
//!
//! The files have the commands that the agent may run as checks, and its registrations with the permissions
//! of their callers, so that both survive a restart.

use crate::host::Host;
use crate::state_dir::SavedState;
use core::mem::take;
use formats::discovery::host::HEARTBEAT_INTERVAL;
use std::sync::Arc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Saves on each request, and once in each heartbeat interval, which also repeats a write that has failed.
/// The requests are numbered, and `saves_done` tells their senders up to which one a save was attempted.
pub(crate) async fn run(host: &Arc<Host>) -> ! {
    let mut requests = host.saves_requested.subscribe();
    loop {
        let requested = *requests.borrow_and_update();
        if host.state_dir.is_some() || host.scripts.is_enabled() {
            let host = Arc::clone(host);
            let _ = spawn_blocking(move || {
                host.scripts.save();
                save_registrations(&host);
            })
            .await;
        }
        host.saves_done.send_replace(requested);
        let _ = timeout(HEARTBEAT_INTERVAL, requests.changed()).await;
    }
}

fn save_registrations(host: &Host) {
    let Some(directory) = &host.state_dir else { return };
    // `|` resets both flags, which `||` would not.
    let has_changed = take(&mut host.registrations.lock().is_unsaved) | host.permissions.take_has_changed();
    if has_changed || directory.file.is_failing() {
        let registrations = host.registrations.lock().saved();
        // A caller is known by its `Authorization` header, and the empty one is the anonymous caller.
        let callers = registrations.entries.iter().map(|(_, entry)| entry.authorization.as_str()).chain([""]);
        let permissions =
            callers.filter_map(|caller| Some((caller.to_owned(), host.permissions.get(caller)?))).collect();
        directory.save(&SavedState { host: host.name_text(), registrations, permissions });
    }
}
