//! Consistency modes and blocking queries.
//!
//! A blocking query waits for the node's catalog to change, so it costs the ring nothing while it waits.

use crate::authorize;
use crate::endpoint::Selection;
use crate::params::{Consistency, Params};
use crate::response::Error;
use auth::Caller;
use core::pin::pin;
use core::time::Duration;
use service::Api;
use service::discovery::View;
use tokio::time::sleep;

/// How often a waiting query checks that its caller still has access, and that the catalog is still recent enough for it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The services for a request, after waiting for a change if it asks for that.
pub(crate) async fn read(
    api: &Api,
    caller: &Caller,
    selection: &Selection,
    params: &Params,
) -> Result<View, Error> {
    let view = view_for(api, params.consistency).await?;
    let index = selection.index(&view.snapshot);
    if index > params.index {
        return Ok(view);
    }
    // A waiting query must not keep an old snapshot in memory.
    drop(view);
    let catalog = api.catalog();
    // Any other index ends the wait, so a client whose index is from an earlier ring sees the next change.
    let mut changed = pin!(catalog.wait_for(|snapshot| selection.index(snapshot) != index));
    let mut expired = pin!(sleep(params.wait));
    let is_usable = |view: &View| match params.consistency {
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
            None => return view_for(api, params.consistency).await,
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
