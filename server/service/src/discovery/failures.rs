//! What `status` and the metrics report about failing services and dead hosts.
//!
//! A *machine* is what a service's instances are registered on, and can have checks of its own. A *dead host*
//! is a machine whose agent has let the TTL of its health check expire.

use super::view::View;
use crate::convert::to_u32;
use auth::{Caller, Permission, Scope};
use formats::discovery::COLLECTION;
use formats::discovery::records::Status;
use formats::discovery::registry::Facet;
use proto::v1;
use std::collections::BTreeSet;
use store::Key;

const NAMES_MAX: usize = 5;
const CRITICAL: Facet = Facet::Failing(Status::Critical);

/// The first few names, if the caller may look them up.
fn shown<'a>(names: impl IntoIterator<Item = &'a String>, caller: &Caller) -> Vec<String> {
    let may_read = caller.may(Permission::ReadIn(&Key::new(COLLECTION.as_bytes()), Scope::All));
    names.into_iter().take(if may_read { NAMES_MAX } else { 0 }).cloned().collect()
}

/// The instances that are critical, because of their own checks or those of their machines.
pub(crate) fn services(view: &View, caller: &Caller) -> v1::FailingServices {
    let by_own_checks = view.instances_with(Some(&CRITICAL));
    let machines = view.registry.machines(Some(&CRITICAL)).into_iter();
    // An instance with a critical check of its own is in `by_own_checks` already.
    let by_machine = machines
        .flat_map(|machine| view.registry.instances_with(&Facet::Node(machine.name.clone())))
        .filter(|instance| instance.checks.iter().all(|check| check.status() != Status::Critical));
    // Both lists are only candidates: the view may replace a failing report by its healthy entry, and
    // `machines` also returns those that only have a warning.
    let failing: Vec<_> =
        by_own_checks.iter().chain(by_machine).filter(|i| i.status() == Status::Critical).collect();
    let names: BTreeSet<&String> = failing.iter().map(|instance| &instance.service().name).collect();
    v1::FailingServices {
        services: to_u32(names.len()),
        instances: to_u32(failing.len()),
        names: shown(names, caller),
    }
}

fn dead_hosts(view: &View) -> Vec<&String> {
    let names = view.registry.machines(Some(&CRITICAL)).into_iter().map(|machine| &machine.name);
    names.filter(|name| view.registry.host_health(name).is_some_and(|health| health.is_expired)).collect()
}

pub(crate) fn hosts(view: &View, caller: &Caller) -> v1::DeadHosts {
    let dead = dead_hosts(view);
    v1::DeadHosts { count: to_u32(dead.len()), names: shown(dead, caller) }
}

pub(crate) fn instances_on_dead_hosts(view: &View) -> usize {
    dead_hosts(view)
        .into_iter()
        .map(|name| view.registry.instances_with(&Facet::Node(name.clone())).len())
        .sum()
}
