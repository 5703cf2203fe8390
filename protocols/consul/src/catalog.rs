//! The reads of `/v1/catalog` and `/v1/health`: what each selects, and the form of its response.
//!
//! The catalog has two sources: the keys of the collection `services` (`view.entries`), and the registry. A
//! *node* is here Consul's word for a machine, and not a node of the ring. A request's `Selection` has a
//! *scope*, which says what it reads, and a *form*, which is the shape of its JSON.

pub(crate) mod index;
pub(crate) mod json;
pub(crate) mod schema;

use crate::endpoint::{Form, Scope, Selection};
use crate::list_filter::ListFilter;
use crate::params::Params;
use crate::response::{self, Error};
use filter::schema::Schema;
use formats::discovery::instance::{Instance, Machine};
use formats::discovery::records::Status;
use formats::discovery::registry::{Facet, SERVERS};
use http::Response;
use json::{NodeServices, PlacedCheck};
use serde::{Serialize, Serializer};
use service::discovery::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tonic::body::Body;

/// An array whose elements are built one at a time.
struct List<I>(I);

impl<I: Iterator<Item: Serialize> + Clone> Serialize for List<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.clone())
    }
}

/// The approximate size of the part of the catalog from which a response is rendered.
pub(crate) fn response_bytes(selection: &Selection, view: &View) -> usize {
    match facet(&selection.scope) {
        Some(facet) => view.instances_with(Some(&facet)).iter().map(|i| i.response_bytes()).sum(),
        None => view.response_bytes(selection.service()),
    }
}

/// The fields by which a form is filtered.
pub(crate) fn schema_of(form: Form) -> Schema {
    match form {
        Form::ServiceTags | Form::CatalogEntries => schema::catalog_entry,
        Form::HealthEntries => schema::health_entry,
        Form::Checks => schema::check,
        Form::Nodes => schema::node,
        Form::NodeWithServiceMap | Form::NodeWithServiceList => schema::service,
    }
}

/// The response with what `selection` reads from `view`, reduced by the client's filter and parameters.
pub(crate) async fn render(
    selection: &Selection,
    view: &View,
    datacenter: &str,
    filter: &ListFilter,
    params: &Params,
) -> Result<Response<Body>, Error> {
    if selection.form == Form::ServiceTags && params.node_meta.is_empty() && params.filter.is_none() {
        // Every watcher of the catalog asks for this after each change, so it builds no instances.
        // `one_per_tags` has one representative for each service name and list of tags.
        let entries =
            view.entries.one_per_tags.iter().map(|entry| (&entry.service, &entry.stored.record.tags));
        let servers = servers(selection, view);
        let registered =
            view.registry.one_per_tags.iter().chain(&servers).map(|instance| name_and_tags(instance));
        return response::json(&tags_by_service(entries.chain(registered)), params);
    }
    let (instances, machines) =
        (instances(selection, view, params), machines(&selection.scope, view, params));
    let all = near_first(instances.iter().map(Arc::as_ref).collect(), params, |i| &i.machine.name);
    let node = |(machine, instance)| json::node(machine, instance, datacenter);
    let catalog_entry = |instance| json::catalog_entry(instance, datacenter);
    match selection.form {
        Form::CatalogEntries => list(all, catalog_entry, filter, params).await,
        Form::HealthEntries => list(all, |i| json::health_entry(i, datacenter), filter, params).await,
        Form::Checks => {
            let checks = near_first(checks(&selection.scope, &machines, &all), params, |check| check.0);
            list(checks, json::check, filter, params).await
        }
        Form::ServiceTags => {
            let kept = filter.keep(all, catalog_entry).await?;
            response::json(&tags_by_service(kept.into_iter().map(name_and_tags)), params)
        }
        Form::Nodes => {
            list(near_first(nodes(&machines, &all), params, |node| &node.0.name), node, filter, params).await
        }
        // For an unknown node, this form is `null` as a whole, and the next is an object of `null` members.
        Form::NodeWithServiceMap => {
            let node = nodes(&machines, &all).pop().map(node);
            let kept = filter.keep(all, json::service).await?;
            let services = Some(kept.iter().map(|i| (&i.id, json::service(i))).collect::<BTreeMap<_, _>>());
            response::json(&node.is_some().then_some(NodeServices { node, services }), params)
        }
        Form::NodeWithServiceList => {
            let node = nodes(&machines, &all).pop().map(node);
            let kept = filter.keep(all, json::service).await?;
            let services = (!instances.is_empty()).then(|| List(kept.iter().copied().map(json::service)));
            response::json(&NodeServices { node, services }, params)
        }
    }
}

async fn list<T: Copy, J: Serialize>(
    elements: Vec<T>,
    json: impl Fn(T) -> J + Copy,
    filter: &ListFilter,
    params: &Params,
) -> Result<Response<Body>, Error> {
    let kept = filter.keep(elements, json).await?;
    response::json(&List(kept.iter().copied().map(json)), params)
}

/// Moves the elements of the node in the parameter `near` to the front. Nothing measures the distances
/// between hosts, so all others are equally far.
fn near_first<T>(mut elements: Vec<T>, params: &Params, node: impl Fn(&T) -> &str) -> Vec<T> {
    if let Some(near) = &params.near {
        elements.sort_by_key(|element| node(element) != near);
    }
    elements
}

/// Each machine once, with its first instance.
fn nodes<'a>(
    machines: &[&'a Machine],
    instances: &[&'a Instance],
) -> Vec<(&'a Machine, Option<&'a Instance>)> {
    // The map keeps the last item of each name, so the instances come last, and in reverse.
    let with_instances = instances.iter().rev().map(|i| (&*i.machine, Some(*i)));
    let all = machines.iter().map(|machine| (*machine, None)).chain(with_instances);
    all.map(|node| (&node.0.name, node)).collect::<BTreeMap<_, _>>().into_values().collect()
}

fn checks<'a>(scope: &Scope, machines: &[&'a Machine], instances: &[&'a Instance]) -> Vec<PlacedCheck<'a>> {
    let of_machines = machines.iter().copied().flat_map(json::machine_checks);
    let all = of_machines.chain(instances.iter().copied().flat_map(json::instance_checks));
    all.filter(|(_, check, _)| !matches!(scope, Scope::State(state) if *state != check.status())).collect()
}

fn name_and_tags(instance: &Instance) -> (&String, &Vec<String>) {
    (&instance.service().name, &instance.service().tags)
}

fn tags_by_service<'a>(
    instances: impl Iterator<Item = (&'a String, &'a Vec<String>)>,
) -> BTreeMap<&'a str, BTreeSet<&'a String>> {
    let mut services: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
    instances.for_each(|(name, tags)| services.entry(name).or_default().extend(tags));
    services
}

fn has_node_meta(machine: &Machine, params: &Params) -> bool {
    let meta = machine.stored.as_ref().map(|stored| &stored.record.meta);
    params.node_meta.iter().all(|(name, value)| meta.and_then(|meta| meta.get(name)) == Some(value))
}

/// The nodes of the ring as instances of the service `consul`, if the selection includes them.
fn servers(selection: &Selection, view: &View) -> Vec<Arc<Instance>> {
    if selection.has_servers() { view.registry.runners_as(SERVERS) } else { Vec::new() }
}

/// The instances that the path and the filters select.
fn instances(selection: &Selection, view: &View, params: &Params) -> Vec<Arc<Instance>> {
    let mut instances = match &selection.scope {
        Scope::All if selection.form == Form::Nodes => view.one_per_machine(),
        Scope::All | Scope::State(_) | Scope::Node(_) => {
            view.instances_with(facet(&selection.scope).as_ref())
        }
        Scope::Service(name) => view.instances_of(name),
        Scope::Nothing => Vec::new(),
    };
    instances.extend(servers(selection, view));
    instances.retain(|instance| has_node_meta(&instance.machine, params));
    if matches!(selection.form, Form::CatalogEntries | Form::HealthEntries) {
        instances.retain(|instance| params.tags.iter().all(|tag| instance.has_tag(tag.as_bytes())));
    }
    if selection.form == Form::HealthEntries && params.is_passing {
        instances.retain(|instance| instance.status() == Status::Passing);
    }
    instances
}

/// The selected machines that have a record or a check of their own.
fn machines<'a>(scope: &Scope, view: &'a View, params: &Params) -> Vec<&'a Machine> {
    if matches!(scope, Scope::Service(_) | Scope::Nothing) {
        return Vec::new();
    }
    let selected = view.registry.machines(facet(scope).as_ref()).into_iter().map(Arc::as_ref);
    selected.filter(|machine| has_node_meta(machine, params)).collect()
}

/// The property by which the catalog can look up a scope's instances without visiting all of them.
fn facet(scope: &Scope) -> Option<Facet> {
    match scope {
        Scope::Node(name) => Some(Facet::Node(name.clone())),
        Scope::State(status) if *status != Status::Passing => Some(Facet::Failing(*status)),
        Scope::All | Scope::State(_) | Scope::Service(_) | Scope::Nothing => None,
    }
}
