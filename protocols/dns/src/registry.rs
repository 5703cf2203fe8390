//! Answers a query from the node's catalog of services.
//!
//! The catalog has two sources: the *entries*, which are the keys of the collection `services`, and the
//! registry. A *node* is here Consul's word for a machine, except for the node that answers.

use super::zone::{Instances, RECORDS_MAX, Selector, Subject, Targets, Zone};
use config::discovery::DiscoverySettings;
use core::time::Duration;
use dns_server::Authority;
use dns_server::query::Query;
use dns_server::response::Answer;
use formats::discovery::instance::{Instance, Origin};
use formats::discovery::records::{Id, Status};
use formats::discovery::registry::SERVERS;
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

    /// Answers from the node's copy of the catalog. If the query needs the catalog and the copy is too old,
    /// it first waits for a quorum read.
    fn answer<'a>(&'a self, query: &'a Query, local_ip: IpAddr) -> BoxFuture<'a, Answer> {
        Box::pin(async move {
            let mut view = self.catalog.last_known().filter(|view| view.age < self.age_max);
            if view.is_none() && self.zone.needs_catalog(query) {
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

    /// `view` is `None` if there is no usable copy of the catalog. The zone calls the closure only for a name
    /// that needs the catalog, so only those queries count as lookups.
    fn answer_from(&self, view: Option<&View>, query: &Query, local_ip: IpAddr) -> Answer {
        let mut outcome = None;
        let mut answer = self.zone.answer(query, local_ip, |subject| {
            let instances = view.map_or(Instances::Unknown, |view| look_up(view, subject));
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

/// The instances of a subject. Only a current and complete catalog can tell that there are none.
pub(super) fn look_up(view: &View, subject: Subject<'_>) -> Instances {
    let targets = match subject {
        Subject::Service(selector) => targets(view, selector),
        Subject::Node(name) => node_target(view, name),
    };
    if !targets.is_empty() {
        return Instances::Known(targets);
    }
    let (has_name_below, is_complete) = match subject {
        Subject::Service(selector) => {
            (has_longer_tag(view, selector), view.is_complete(Some(selector.service)))
        }
        Subject::Node(name) => (view.registry.node_names.has_name_below(name), view.registry.is_complete()),
    };
    // In DNS, a name without records still exists if there is a name below it.
    if has_name_below {
        Instances::OnlyBelow
    } else if view.is_stale() || !is_complete {
        Instances::Unknown
    } else {
        Instances::Known(targets)
    }
}

/// The instances that were registered over HTTP and are in service. As in Consul, that includes those with a
/// warning.
fn registered<'a>(view: &'a View, service: &str) -> impl Iterator<Item = &'a Instance> {
    view.registry
        .instances_of(service)
        .map(Arc::as_ref)
        .filter(|instance| instance.origin == Origin::Http && instance.status() != Status::Critical)
}

/// Where the selected instances are: up to [`RECORDS_MAX`] entries of each IP family, which have no weight.
/// The registry adds as many instances of each family, and as many with a host name.
fn targets(view: &View, selector: &Selector<'_>) -> Targets {
    let (mut targets, tag) = (Targets::default(), selector.tag.as_ref());
    if let Some(service) = view.entries.service(selector.service) {
        let is_selected = |entry: &&Entry| tag.is_none_or(|tag| entry.stored.record.has_tag(tag));
        let family = |is_ipv4| service.entries_of_family(is_ipv4).filter(is_selected).take(RECORDS_MAX);
        targets.addresses.extend(family(true).chain(family(false)).map(|entry| (entry.address, None)));
    }
    let mut by_family = [0; 2];
    for instance in registered(view, selector.service).filter(|i| tag.is_none_or(|tag| i.has_tag(tag))) {
        let is_passing = instance.status() == Status::Passing;
        let weight =
            instance.service().weights.map(|(passing, warning)| if is_passing { passing } else { warning });
        // `Err` has a host name in place of an IP address.
        match instance.host() {
            Ok(ip) if by_family[usize::from(ip.is_ipv4())] < RECORDS_MAX => {
                by_family[usize::from(ip.is_ipv4())] += 1;
                targets.addresses.push((SocketAddr::new(ip, instance.service().port), weight));
            }
            Ok(_) => {}
            Err(name) => targets.add_host(name, instance.service().port, weight),
        }
    }
    // The service `consul` lists the nodes of the ring, unless users have registered one of that name.
    if selector.service == SERVERS
        && tag.is_none()
        && targets.is_empty()
        && view.instances_of(SERVERS).is_empty()
    {
        // Each kvnode process that runs health checks has a record under its peer address.
        let servers = view.registry.runners.iter().filter_map(|(id, _)| id.node.parse().ok());
        targets.addresses.extend(servers.take(RECORDS_MAX).map(|address| (address, None)));
    }
    targets
}

/// The address of a node, whatever its health. A node without a record is where its instances were registered
/// from.
fn node_target(view: &View, name: &str) -> Targets {
    let (mut targets, registry) = (Targets::default(), &view.registry);
    let Some(name) = registry.node_names.spelling_of(name) else { return targets };
    // `Err` has a host name. It is empty if no address is known, and `add_host` then adds nothing.
    let ip = match registry.nodes.get(&Id::new(name, "")) {
        Some(node) => node.record.address.parse().map_err(|_| node.record.address.as_str()),
        None => {
            registry.services.of_node(name).find_map(|(_, service)| service.record.agent_address).ok_or("")
        }
    };
    match ip {
        Ok(ip) => targets.addresses.push((SocketAddr::new(ip, 0), None)),
        Err(host) => targets.add_host(host, 0, None),
    }
    targets
}

/// Whether a tag with dots lies below the selected one, as `v1.2` does below `2`.
fn has_longer_tag(view: &View, selector: &Selector<'_>) -> bool {
    let Some(tag) = &selector.tag else { return false };
    let suffix = [b".", tag.as_slice()].concat();
    let entries = view.entries.service(selector.service).into_iter().flat_map(Service::entries);
    let of_registry = registered(view, selector.service).flat_map(|instance| &instance.service().tags);
    entries.flat_map(|entry| &entry.stored.record.tags).chain(of_registry).any(|own| {
        let start = own.len().checked_sub(suffix.len());
        start.is_some_and(|start| own.as_bytes()[start..].eq_ignore_ascii_case(&suffix))
    })
}
