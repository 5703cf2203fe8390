//! Consistency modes and blocking queries of the catalog.
//!
//! A blocking query waits for the node's catalog to change, so it costs the ring nothing while it waits.
//!
//! Invariant: the index of a response is a revision at which its content was current. It is the latest, or the client's own if nothing has
//! changed since. The revision of the last change would not do: a node that has loaded its catalog later does not know it.

use crate::authorize;
use crate::endpoint::Selection;
use crate::params::{Consistency, Params, RECHECK_INTERVAL};
use crate::response::Error;
use auth::Caller;
use core::pin::pin;
use core::time::Duration;
use service::Api;
use service::discovery::{Snapshot, View};
use tokio::time::{sleep, timeout};

/// How long a stale query waits for the catalog to reach an index that the client has from another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The value of `X-Consul-Index`.
pub(crate) fn index(selection: &Selection, snapshot: &Snapshot, params: &Params) -> u64 {
    let revision = snapshot.revision().max(1);
    if (selection.changed_at(snapshot)..=revision).contains(&params.index) { params.index } else { revision }
}

/// The services for a request, after waiting for a change if it asks for that.
pub(crate) async fn read(
    api: &Api,
    caller: &Caller,
    selection: &Selection,
    params: &Params,
) -> Result<View, Error> {
    let consistency = params.catalog_consistency();
    let mut view = view_for(api, consistency).await?;
    if params.index > view.snapshot.revision()
        && !view.is_stale()
        && let Ok(Ok(current)) = timeout(CATCH_UP_TIMEOUT, api.catalog().sync()).await
    {
        view = complete(current)?;
    }
    let changed_at = selection.changed_at(&view.snapshot);
    if changed_at > params.index {
        return Ok(view);
    }
    // A waiting query must not keep an old snapshot in memory.
    drop(view);
    let catalog = api.catalog();
    // Any change ends the wait, so a client whose index is from an earlier ring sees the next change.
    let mut changed = pin!(catalog.wait_for(|snapshot| selection.changed_at(snapshot) != changed_at));
    let mut expired = pin!(sleep(params.wait));
    let is_usable = |view: &View| match consistency {
        Consistency::Stale(age_max) => view.age <= age_max,
        Consistency::Default | Consistency::Consistent => !view.is_stale(),
    };
    loop {
        let has_ended = tokio::select! {
            _ = &mut changed => true,
            () = &mut expired => true,
            () = api.info().shutdown.cancelled() => true,
            () = sleep(RECHECK_INTERVAL) => false,
        };
        authorize(caller)?;
        // The catalog only moves forward, so after the first read it stays linearizable for this request.
        match catalog.last_known().filter(is_usable) {
            Some(view) if has_ended => return complete(view),
            Some(_) => {}
            None => return view_for(api, consistency).await,
        }
    }
}

async fn view_for(api: &Api, consistency: Consistency) -> Result<View, Error> {
    complete(match consistency {
        Consistency::Stale(age_max) => api.catalog().read_stale(age_max).await?,
        Consistency::Default | Consistency::Consistent => api.catalog().sync().await?,
    })
}

/// A client would take a missing instance for one that has gone.
fn complete(view: View) -> Result<View, Error> {
    if view.snapshot.is_complete() { Ok(view) } else { Err(Error::catalog_too_large()) }
}
