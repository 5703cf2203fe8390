//! The reads of `/v1/catalog` and `/v1/health`: what each selects.

pub(crate) mod json;

use crate::endpoint::{Form, Scope, Selection};
use crate::params::Params;
use crate::response::{self, Error};
use formats::discovery::instance::{Instance, Machine};
use formats::discovery::records::Status;
use formats::discovery::registry::Facet;
use http::Response;
use json::NodeServices;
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
pub(crate) fn size_bytes(selection: &Selection, view: &View) -> usize {
    match facet(&selection.scope) {
        Some(facet) => view.instances_with(Some(&facet)).iter().map(|i| i.size_bytes()).sum(),
        None => view.size_bytes(selection.service()),
    }
}

pub(crate) fn render(
    selection: &Selection,
    view: &View,
    datacenter: &str,
    params: &Params,
) -> Result<Response<Body>, Error> {
    let (instances, machines) =
        (instances(selection, view, params), machines(&selection.scope, view, params));
    let all = instances.iter().map(Arc::as_ref);
    let nodes = || {
        let with_instances = all.clone().rev().map(|i| (&*i.machine, Some(i)));
        let by_name: BTreeMap<_, _> = machines
            .iter()
            .map(|m| (*m, None))
            .chain(with_instances)
            .map(|node| (&node.0.name, node))
            .collect();
        by_name.into_values().map(|(machine, instance)| json::node(machine, instance, datacenter))
    };
    match selection.form {
        Form::CatalogEntries => {
            response::json(&List(all.map(|i| json::catalog_entry(i, datacenter))), params)
        }
        Form::HealthEntries => response::json(&List(all.map(|i| json::health_entry(i, datacenter))), params),
        Form::Checks => {
            let checks = machines
                .iter()
                .copied()
                .flat_map(json::machine_checks)
                .chain(all.flat_map(json::instance_checks));
            let is_selected = |check: &json::Check<'_>| !matches!(selection.scope, Scope::State(state) if state != check.status);
            response::json(&List(checks.filter(is_selected)), params)
        }
        Form::ServiceTags => response::json(&tags_by_service(view, params), params),
        Form::Nodes => response::json(&nodes().collect::<Vec<_>>(), params),
        Form::NodeWithServiceMap => {
            let services = Some(all.clone().map(|i| (&i.id, json::service(i))).collect::<BTreeMap<_, _>>());
            response::json(&nodes().next().map(|node| NodeServices { node: Some(node), services }), params)
        }
        Form::NodeWithServiceList => {
            let services = (!instances.is_empty()).then(|| List(all.clone().map(json::service)));
            response::json(&NodeServices { node: nodes().next(), services }, params)
        }
    }
}

/// Every watcher of the catalog asks for this after each change, so it builds no instances.
fn tags_by_service<'a>(view: &'a View, params: &Params) -> BTreeMap<&'a str, BTreeSet<&'a String>> {
    let mut services: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
    for entry in view.snapshot.one_per_tags.iter().filter(|_| params.node_meta.is_empty()) {
        services.entry(&entry.service).or_default().extend(&entry.stored.record.tags);
    }
    let registered: Vec<_> = if params.node_meta.is_empty() {
        view.registry.one_per_tags.iter().collect()
    } else {
        view.registry.instances().filter(|i| !i.needs_entry() && has_node_meta(&i.machine, params)).collect()
    };
    for instance in registered {
        services.entry(&instance.service().name).or_default().extend(&instance.service().tags);
    }
    services
}

fn has_node_meta(machine: &Machine, params: &Params) -> bool {
    let meta = machine.stored.as_ref().map(|stored| &stored.record.meta);
    params.node_meta.iter().all(|(name, value)| meta.and_then(|meta| meta.get(name)) == Some(value))
}

/// The instances that the path and the filters select.
fn instances(selection: &Selection, view: &View, params: &Params) -> Vec<Arc<Instance>> {
    let mut instances = match &selection.scope {
        _ if selection.form == Form::ServiceTags => Vec::new(),
        Scope::All if selection.form == Form::Nodes => view.one_per_machine(),
        Scope::All | Scope::State(_) | Scope::Node(_) => {
            view.instances_with(facet(&selection.scope).as_ref())
        }
        Scope::Service(name) => view.instances_of(name),
        Scope::Nothing => Vec::new(),
    };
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

fn facet(scope: &Scope) -> Option<Facet> {
    match scope {
        Scope::Node(name) => Some(Facet::Node(name.clone())),
        Scope::State(status) if *status != Status::Passing => Some(Facet::Failing(*status)),
        Scope::All | Scope::State(_) | Scope::Service(_) | Scope::Nothing => None,
    }
}
