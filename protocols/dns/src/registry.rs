//! Answers a query from the node's catalog of services.

use super::zone::{Instances, RECORDS_MAX, Selector, Targets, Zone};
use config::discovery::DiscoverySettings;
use core::time::Duration;
use dns_server::Authority;
use dns_server::query::Query;
use dns_server::response::Answer;
use formats::discovery::instance::{Instance, Origin};
use formats::discovery::records::Status;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hickory_proto::rr::Name;
use service::Api;
use service::discovery::{Catalog, Entry, Service, View};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use telemetry::metrics::{LookupOutcome, Traffic};
use tokio::time::timeout;
use tracing::debug;

/// After this the response is SERVFAIL. Stub resolvers wait for 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The zone with the node's catalog behind it.
#[derive(Debug)]
pub(super) struct Registry {
    zone: Zone,
    catalog: Arc<Catalog>,
    /// The age up to which the catalog is used without a quorum read.
    age_max: Duration,
    traffic: Arc<Traffic>,
}

impl Authority for Registry {
    fn apex(&self) -> &Name {
        &self.zone.apex
    }

    /// It waits for a quorum if the query needs the catalog and that is too old.
    fn answer<'a>(&'a self, query: &'a Query, local_ip: IpAddr) -> BoxFuture<'a, Answer> {
        Box::pin(async move {
            let mut view = self.catalog.last_known().filter(|view| view.age < self.age_max);
            if view.is_none() && self.zone.is_about_service(query) {
                match timeout(LOOKUP_TIMEOUT, self.catalog.sync().boxed()).await {
                    Ok(Ok(current)) => view = Some(current),
                    error => debug!(?error, "cannot read the services; the DNS response is SERVFAIL"),
                }
            }
            self.answer_from(view.as_ref(), query, local_ip)
        })
    }
}

impl Registry {
    /// Starts the catalog, if nothing else has.
    pub(super) fn new(api: &Api, settings: &DiscoverySettings) -> Registry {
        api.catalog().start();
        Registry {
            zone: Zone::new(settings),
            catalog: Arc::clone(api.catalog()),
            age_max: settings.dns_stale_max,
            traffic: Arc::clone(&api.info().traffic),
        }
    }

    fn answer_from(&self, view: Option<&View>, query: &Query, local_ip: IpAddr) -> Answer {
        let mut outcome = None;
        let mut answer = self.zone.answer(query, local_ip, |selector| {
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
        answer
    }
}

/// Only a current and complete catalog can tell that there are no instances.
pub(super) fn look_up(view: &View, selector: &Selector<'_>) -> Instances {
    let targets = targets(view, selector);
    if !targets.is_empty() {
        Instances::Known(targets)
    } else if has_longer_tag(view, selector) {
        Instances::OnlyBelow
    } else if view.is_stale() || !view.is_complete(Some(selector.service)) {
        Instances::Unknown
    } else {
        Instances::Known(targets)
    }
}

/// The instances that were registered over HTTP and are in service. As in Consul, that includes those with a warning.
fn registered<'a>(view: &'a View, service: &str) -> impl Iterator<Item = &'a Instance> {
    view.registry
        .instances_of(service)
        .map(Arc::as_ref)
        .filter(|instance| instance.origin == Origin::Http && instance.status() != Status::Critical)
}

/// Up to [`RECORDS_MAX`] entries of each family, and as many instances of each kind from the registry.
fn targets(view: &View, selector: &Selector<'_>) -> Targets {
    let (mut targets, tag) = (Targets::default(), selector.tag.as_ref());
    if let Some(service) = view.snapshot.service(selector.service) {
        let is_selected = |entry: &&Entry| tag.is_none_or(|tag| entry.stored.record.has_tag(tag));
        let family = |is_ipv4| service.entries_of_family(is_ipv4).filter(is_selected).take(RECORDS_MAX);
        targets.addresses.extend(family(true).chain(family(false)).map(|entry| (entry.address, None)));
    }
    let mut by_family = [0; 2];
    for instance in registered(view, selector.service).filter(|i| tag.is_none_or(|tag| i.has_tag(tag))) {
        let is_passing = instance.status() == Status::Passing;
        let weight =
            instance.service().weights.map(|(passing, warning)| if is_passing { passing } else { warning });
        match instance.host() {
            Ok(ip) if by_family[usize::from(ip.is_ipv4())] < RECORDS_MAX => {
                by_family[usize::from(ip.is_ipv4())] += 1;
                targets.addresses.push((SocketAddr::new(ip, instance.service().port), weight));
            }
            Ok(_) => {}
            Err(name) => targets.add_host(name, instance.service().port, weight),
        }
    }
    targets
}

/// Whether a tag with dots lies below the selected one, as `v1.2` does below `2`.
fn has_longer_tag(view: &View, selector: &Selector<'_>) -> bool {
    let Some(tag) = &selector.tag else { return false };
    let suffix = [b".", tag.as_slice()].concat();
    let entries = view.snapshot.service(selector.service).into_iter().flat_map(Service::entries);
    let of_registry = registered(view, selector.service).flat_map(|instance| &instance.service().tags);
    entries.flat_map(|entry| &entry.stored.record.tags).chain(of_registry).any(|own| {
        let start = own.len().checked_sub(suffix.len());
        start.is_some_and(|start| own.as_bytes()[start..].eq_ignore_ascii_case(&suffix))
    })
}
