//! Keeps an *old site*, a ring whose standby has been promoted in its place, from serving its old data when
//! it is restarted with `--standby-of`.
//!
//! A member with that setting starts closed, and opens when the destination that it names shows no successor
//! of its ring. It also opens if the destination cannot be read, but only if the same setting has proved to
//! *fit* its ring before: the node could then tell whether the ring had a successor. The data directory
//! remembers each such setting as a *record*, an empty file like those of `safeguards`.

use crate::run_error::RunError;
use config::Settings;
use messages::api::Closure;
use storage::DataDir;
use tokio::sync::oneshot;
use tracing::warn;

/// Without this record, a member that is rolled back to release 0.9 refuses to start with `--standby-of`.
const STANDBY: &str = "standby";

/// The name of the record for the present `--standby-of`, if that is set.
fn record_name(settings: &Settings) -> Option<String> {
    let location = settings.standby.as_ref()?.location.to_string();
    Some(format!("standby-of-{:08x}", crc32fast::hash(location.as_bytes())))
}

fn remember(dir: &DataDir, name: &str) -> Result<(), storage::Error> {
    dir.add_safeguard(STANDBY)?;
    dir.add_safeguard(name)
}

/// Why the node is closed from its start, if it is. A data directory that cannot be read counts as that of a
/// member.
pub(super) fn first_closure(dir: Option<&DataDir>, settings: &Settings) -> Option<Closure> {
    let has_log = |dir: &DataDir| !matches!(dir.node_id(), Ok(None));
    (settings.standby.is_some() && dir.is_some_and(has_log)).then_some(Closure::Unconfirmed)
}

/// Records the setting of a node that is in no ring yet, and so has no data to withhold.
pub(super) fn note_new_node(dir: &DataDir, settings: &Settings) -> Result<(), RunError> {
    Ok(record_name(settings).map_or(Ok(()), |name| remember(dir, &name))?)
}

/// Takes this node's part in a standby or a demotion. If `--standby-of` is new to a member, it is recorded
/// once it has proved to fit the ring.
pub(super) fn follow(
    api: service::Api,
    dir: Option<DataDir>,
    is_member: bool,
    settings: &Settings,
) -> Result<impl Future<Output = ()> + use<>, RunError> {
    let new = match dir.zip(record_name(settings)) {
        Some((dir, name)) if is_member && !dir.has_safeguard(&name)? => Some((dir, name)),
        Some(_) | None => None,
    };
    let (confirm, confirmed) = oneshot::channel();
    let run = service::backup::standby::run(api, new.is_some().then_some(confirm));
    let record = async move {
        if let (Some((dir, name)), Ok(())) = (new, confirmed.await)
            && let Ok(Err(error)) = tokio::task::spawn_blocking(move || remember(&dir, &name)).await
        {
            warn!(%error, "cannot record --standby-of in the data directory");
        }
    };
    Ok(async move { _ = tokio::join!(run, record) })
}
