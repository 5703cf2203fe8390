//! Answers a query from the node's catalog of services.

use super::query::Query;
use super::response::{self, Transport};
use super::zone::{Instances, RECORDS_MAX, Selector, Zone};
use core::time::Duration;
use service::discovery::{Catalog, Instance, Snapshot, View};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use telemetry::metrics::{LookupOutcome, Traffic};
use tokio::time::timeout;
use tracing::debug;

/// After this the response is SERVFAIL. Stub resolvers wait for 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A query, and how it arrived.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) query: Query,
    pub(super) local_ip: IpAddr,
    pub(super) transport: Transport,
}

/// What the transports answer from.
#[derive(Debug)]
pub(super) struct Registry {
    pub(super) zone: Zone,
    pub(super) catalog: Arc<Catalog>,
    /// The age up to which the catalog is used without a quorum read.
    pub(super) age_max: Duration,
    pub(super) traffic: Arc<Traffic>,
}

impl Registry {
    /// The catalog, unless it is too old.
    pub(super) fn usable_view(&self) -> Option<View> {
        self.catalog.last_known().filter(|view| view.age < self.age_max)
    }

    /// The encoded response. It waits for a quorum if the query needs the catalog and that is too old.
    pub(super) async fn respond(&self, request: &Request) -> Option<Vec<u8>> {
        let mut view = self.usable_view();
        if view.is_none() && self.zone.is_about_service(&request.query) {
            match timeout(LOOKUP_TIMEOUT, self.catalog.sync()).await {
                Ok(Ok(current)) => view = Some(current),
                error => debug!(?error, "cannot read the services; the DNS response is SERVFAIL"),
            }
        }
        self.respond_from(view.as_ref(), request)
    }

    /// The encoded response from this view of the services.
    pub(super) fn respond_from(&self, view: Option<&View>, request: &Request) -> Option<Vec<u8>> {
        let mut outcome = None;
        let mut answer = self.zone.answer(&request.query, request.local_ip, |selector| {
            let instances = view.map_or(Instances::Unknown, |view| look_up(view, selector));
            outcome = Some(match instances {
                Instances::Unknown => LookupOutcome::Failed,
                Instances::Known(_) | Instances::OnlyBelow if view.is_some_and(View::is_stale) => {
                    LookupOutcome::Stale
                }
                Instances::Known(_) | Instances::OnlyBelow => LookupOutcome::Current,
            });
            instances
        });
        outcome.into_iter().for_each(|outcome| self.traffic.record_dns_lookup(outcome));
        answer.is_stale = outcome == Some(LookupOutcome::Stale);
        let encoded = response::encode(&request.query, answer, request.transport);
        encoded.inspect_err(|error| debug!(%error, "cannot encode a DNS response")).ok()
    }
}

/// Only a current and complete catalog can tell that there are no instances.
pub(super) fn look_up(view: &View, selector: &Selector<'_>) -> Instances {
    let addresses = addresses(&view.snapshot, selector);
    if !addresses.is_empty() {
        Instances::Known(addresses)
    } else if has_longer_tag(&view.snapshot, selector) {
        Instances::OnlyBelow
    } else if view.is_stale() || !view.snapshot.is_complete() {
        Instances::Unknown
    } else {
        Instances::Known(addresses)
    }
}

/// Up to [`RECORDS_MAX`] addresses of each family.
fn addresses(snapshot: &Snapshot, selector: &Selector<'_>) -> Vec<SocketAddr> {
    let Some(service) = snapshot.service(selector.service) else { return Vec::new() };
    let is_selected =
        |instance: &&Instance| selector.tag.as_ref().is_none_or(|tag| instance.details.has_tag(tag));
    let family = |is_ipv4| service.instances_of_family(is_ipv4).filter(is_selected).take(RECORDS_MAX);
    family(true).chain(family(false)).map(|instance| instance.address).collect()
}

/// Whether a tag with dots lies below the selected one, as `v1.2` does below `2`.
fn has_longer_tag(snapshot: &Snapshot, selector: &Selector<'_>) -> bool {
    let (Some(service), Some(tag)) = (snapshot.service(selector.service), &selector.tag) else {
        return false;
    };
    let suffix = [b".", tag.as_slice()].concat();
    service.instances().flat_map(|instance| &instance.details.tags).any(|own| {
        let start = own.len().checked_sub(suffix.len());
        start.is_some_and(|start| own.as_bytes()[start..].eq_ignore_ascii_case(&suffix))
    })
}
