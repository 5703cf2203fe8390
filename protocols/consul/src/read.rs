//! Consistency modes and blocking queries of the catalog.
//!
//! A blocking query waits for the node's catalog to change, so it costs the ring nothing while it waits.
//!
//! A `View` is the node's copy of two collections: `services` (the field `entries`) and the registry. The
//! *index* that clients send and get combines both revisions (`catalog::index`), and `Floor<2>` is the index
//! floor of both.

use crate::catalog::index::Indexing;
use crate::endpoint::Selection;
use crate::floor::Floor;
use crate::params::{Consistency, Params, RECHECK_INTERVAL};
use crate::response::Error;
use auth::Caller;
use core::pin::pin;
use core::time::Duration;
use runtime::budget::Work;
use runtime::offload;
use service::Api;
use service::discovery::{Revisions, View};
use tokio::time::{sleep, timeout};

/// How long a stale query waits for the catalog to reach an index that the client has from another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before the answer to a query of which the node cannot tell whether it has missed a change. The
/// pause keeps the client from spinning while other services change.
const UNCERTAIN_PAUSE: Duration = Duration::from_millis(100);

/// The services for a request and the value of `X-Consul-Index`, after waiting for a change if the request
/// asks for that.
pub(crate) async fn read(
    api: &Api,
    floor: &Floor<2>,
    caller: &Caller,
    selection: &Selection,
    params: &Params,
) -> Result<(View, u64), Error> {
    let consistency = params.catalog_consistency();
    let sync_floor = async {
        if !consistency.is_stale() {
            Box::pin(floor.sync()).await;
        }
        Ok(())
    };
    let (mut view, ()) = tokio::try_join!(view_for(api, consistency), sync_floor)?;
    // A stale view that may be behind the client's index tries to catch up. Once the registry is in use, any
    // index may be ahead: another node may be ahead in one collection and behind in the other. An unused
    // registry has the revision 1.
    let may_lag = params.index > view.entries.revision() || params.index > 0 && view.registry.revision() > 1;
    // A view of age zero is current already, and one that `is_stale` has lost contact with a quorum. If
    // catching up fails, the old view still satisfies a stale query.
    if may_lag
        && !view.age.is_zero()
        && !view.is_stale()
        && let Ok(Ok(current)) = timeout(CATCH_UP_TIMEOUT, api.catalog().sync()).await
    {
        view = current;
    }
    let changed_at = selection.changed_at(&view);
    let before = indexing(floor, selection, &view, Duration::ZERO).await;
    // A query blocks if its index includes the result's last change, or is one that this ring has not
    // reached.
    if !before.blocks(params.index) {
        if before.is_uncertain(params.index) {
            sleep(UNCERTAIN_PAUSE.min(params.wait)).await;
            view = view_for(api, consistency).await?;
        }
    } else {
        // A waiting query must not keep an old view in memory.
        drop(view);
        view = wait_for_change(api, caller, selection, params, changed_at).await?;
    }
    if !view.is_complete(selection.service()) {
        // Some instances did not fit into the node's copy. A client would take a missing instance for one
        // that has gone.
        return Err(Error::catalog_too_large());
    }
    let after = indexing(floor, selection, &view, consistency.index_patience(view.age)).await;
    Ok((view, after.answer(params.index)))
}

/// The indexes of a result. If the floor has to be raised for them, this waits up to `patience`.
async fn indexing(floor: &Floor<2>, selection: &Selection, view: &View, patience: Duration) -> Indexing {
    let [known_after, now] = [view.known_after(), view.revisions()].map(|at| [at.entries, at.registry]);
    let [entries, registry] = floor.agree(known_after, now, patience).await;
    Indexing::new(view.revisions(), selection.changed_at(view), Revisions { entries, registry })
}

/// Waits until the result has changed after `changed_at`, the client's wait has ended, or the node shuts
/// down. Meanwhile it checks regularly that the caller is still authorized, and that the node's copy is
/// recent enough. If the copy is not, the wait ends with a new read.
async fn wait_for_change(
    api: &Api,
    caller: &Caller,
    selection: &Selection,
    params: &Params,
    changed_at: Revisions,
) -> Result<View, Error> {
    // The waiting call is charged to the budget. It keeps 0 bytes of keys.
    let _waiter = api.account().reserve_waiter(0)?;
    let (catalog, consistency) = (api.catalog(), params.catalog_consistency());
    // Any change ends the wait, so a client whose index is from an earlier ring sees the next change.
    let mut changed = pin!(catalog.wait_for(|view| selection.changed_at(view) != changed_at));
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
        selection.authorize(caller)?;
        // The catalog only moves forward, so after the first read it stays linearizable for this request.
        match catalog.last_known().filter(is_usable) {
            Some(view) if has_ended => return Ok(view),
            Some(_) => {}
            None => return view_for(api, consistency).await,
        }
    }
}

async fn view_for(api: &Api, consistency: Consistency) -> Result<View, Error> {
    Ok(match consistency {
        Consistency::Stale(age_max) => api.catalog().read_stale(age_max).await?,
        Consistency::Default | Consistency::Consistent => api.catalog().sync().await?,
    })
}

/// Waits until a response may be rendered from `bytes` of the catalog. Rendering sends no operation to the
/// core, where users would take turns, so a large response waits for a slot of the node's budget instead.
pub(crate) async fn await_turn(api: &Api, bytes: usize) -> Result<(), Error> {
    if bytes > offload::INLINE_PARSE_BYTES_MAX {
        // `true` selects the slots of stale reads, which no call holds while it waits for a quorum. The wait
        // is repeated for as long as the client's deadline allows.
        let _slot = loop {
            match api.account().enter(Work::Page, true).await {
                Err(_) if api.account().may_wait_again() => {}
                slot => break slot?,
            }
        };
        tokio::task::yield_now().await;
        offload::charge(bytes).await;
    }
    Ok(())
}
