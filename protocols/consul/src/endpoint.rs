//! The supported paths of Consul's API, and the methods of each. A *node* is here Consul's word for a
//! machine.

use crate::diagnostics::{malformed, not_supported};
use crate::entry::parse_key;
use auth::Caller;
use errors::{Diagnostic, abbreviate};
use formats::discovery::host::{HEARTBEAT_PATH, PERMISSIONS_PATH};
use formats::discovery::records::Status;
use formats::discovery::registry::SERVERS;
use http::Method;
use percent_encoding::percent_decode_str;
use service::discovery::access::authorize_read;
use service::discovery::{Revisions, View};
use std::net::IpAddr;
use store::Key;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A read of the catalog, which may block.
    Catalog(Selection),
    Datacenters,
    AgentSelf,
    Members,
    /// The heartbeat by which `kvnode agent` keeps its host alive.
    HostHeartbeat,
    /// The permissions of a caller, for which `kvnode agent` asks.
    Permissions,
    RaftConfiguration,
    AutopilotHealth,
    AutopilotConfiguration,
    Local(LocalRoute),
    Registration(RegistrationRoute),
    Leader,
    Peers,
    /// A key or a prefix.
    Kv(Key),
    Session(SessionRoute),
    Txn,
}

/// A read of what the caller's agent has registered.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LocalRoute {
    Services,
    Service(String),
    Checks,
    HealthById(String),
    HealthByName(String),
}

/// A write of services or checks, with the ID in its path. `Catalog`, `RemoveFromCatalog` and `ForceLeave`
/// name a machine, and the others are for the caller's own.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RegistrationRoute {
    Service,
    RemoveService(String),
    Check,
    RemoveCheck(String),
    /// The update of a TTL check. If the path names no state, the body has it.
    Heartbeat(String, Option<Status>),
    /// Maintenance mode of an instance, or with `None`, of the whole machine.
    Maintenance(Option<String>),
    Catalog,
    RemoveFromCatalog,
    /// With the name of a host.
    ForceLeave(String),
}

/// A route below `/v1/session`, with its session ID or node name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SessionRoute {
    Create,
    Renew(String),
    Destroy(String),
    Info(String),
    Node(String),
    List,
}

/// A part of the catalog, and the form in which it is returned.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) scope: Scope,
    pub(crate) form: Form,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    Service(String),
    Node(String),
    /// The checks in this state.
    State(Status),
    /// Selects nothing. The path names an unknown state, or the proxies of the service mesh.
    Nothing,
}

/// The JSON of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    ServiceTags,
    CatalogEntries,
    HealthEntries,
    Checks,
    Nodes,
    NodeWithServiceMap,
    NodeWithServiceList,
}

impl Endpoint {
    /// Whether it reads or writes the services and checks of the machine that calls it.
    pub(crate) fn is_for_callers_machine(&self) -> bool {
        use RegistrationRoute::{Catalog, ForceLeave, RemoveFromCatalog};
        matches!(self, Endpoint::Local(_) | Endpoint::Registration(_))
            && !matches!(self, Endpoint::Registration(Catalog | RemoveFromCatalog | ForceLeave(_)))
    }

    /// Finds the endpoint of a percent-encoded path. Session IDs and IP addresses are brought into the form
    /// in which they are stored. The caller has checked that the path starts with `/v1/`.
    pub(crate) fn parse(path: &str) -> Result<Endpoint, Diagnostic> {
        if let Some(key) = path.strip_prefix("/v1/kv/") {
            let not_text = |_| malformed(format!("the key {} is not UTF-8", abbreviate(key)));
            return Ok(Endpoint::Kv(parse_key(&percent_decode_str(key).decode_utf8().map_err(not_text)?)?));
        }
        let decoded = percent_decode_str(path).decode_utf8_lossy();
        let session = |route| Ok(Endpoint::Session(route));
        let unnamed = || Err(malformed(format!("{} lacks a name at its end", abbreviate(path))));
        let service = |name: &str| Scope::Service(name.to_owned());
        let node = |name: &str| {
            Scope::Node(name.parse().map_or_else(|_| name.to_owned(), |ip: IpAddr| ip.to_string()))
        };
        if let Some(route) = decoded.strip_prefix("/v1/agent/")
            && let Some(endpoint) = parse_agent_route(route)
        {
            // A route that ends in an empty ID or name is refused.
            return if matches!(route, "health/service/id/" | "health/service/name/")
                || route.splitn(3, '/').last() == Some("")
            {
                unnamed()
            } else {
                Ok(endpoint)
            };
        }
        // These are the segments after `/v1`. The third is the rest of the path, and may contain slashes.
        let segments: Vec<&str> = decoded.splitn(5, '/').skip(2).collect();
        let (scope, form) = match segments[..] {
            ["catalog", "datacenters"] => return Ok(Endpoint::Datacenters),
            ["catalog", "register"] => return Ok(Endpoint::Registration(RegistrationRoute::Catalog)),
            ["catalog", "deregister"] => {
                return Ok(Endpoint::Registration(RegistrationRoute::RemoveFromCatalog));
            }
            ["status", "leader"] => return Ok(Endpoint::Leader),
            ["status", "peers"] => return Ok(Endpoint::Peers),
            ["operator", "raft", "configuration"] => return Ok(Endpoint::RaftConfiguration),
            ["operator", "autopilot", "health"] => return Ok(Endpoint::AutopilotHealth),
            ["operator", "autopilot", "configuration"] => return Ok(Endpoint::AutopilotConfiguration),
            _ if path == HEARTBEAT_PATH => return Ok(Endpoint::HostHeartbeat),
            _ if path == PERMISSIONS_PATH => return Ok(Endpoint::Permissions),
            ["txn"] => return Ok(Endpoint::Txn),
            ["session", "renew" | "destroy" | "info" | "node", ""] => return unnamed(),
            ["session", "create"] => return session(SessionRoute::Create),
            ["session", "renew", id] => return session(SessionRoute::Renew(id.to_ascii_lowercase())),
            ["session", "destroy", id] => return session(SessionRoute::Destroy(id.to_ascii_lowercase())),
            ["session", "info", id] => return session(SessionRoute::Info(id.to_ascii_lowercase())),
            ["session", "node", name] => return session(SessionRoute::Node(name.to_owned())),
            ["session", "list"] => return session(SessionRoute::List),
            ["catalog", "services"] => (Scope::All, Form::ServiceTags),
            ["catalog", "nodes"] => (Scope::All, Form::Nodes),
            ["catalog", "service", name] => (service(name), Form::CatalogEntries),
            ["catalog", "node", name] => (node(name), Form::NodeWithServiceMap),
            ["catalog", "node-services", name] => (node(name), Form::NodeWithServiceList),
            ["health", "service", name] => (service(name), Form::HealthEntries),
            ["catalog", "connect", _] => (Scope::Nothing, Form::CatalogEntries),
            ["health", "connect" | "ingress", _] => (Scope::Nothing, Form::HealthEntries),
            ["health", "checks", name] => (service(name), Form::Checks),
            ["health", "node", name] => (node(name), Form::Checks),
            ["health", "state", "any"] => (Scope::All, Form::Checks),
            ["health", "state", state] => {
                (Status::parse(state).map_or(Scope::Nothing, Scope::State), Form::Checks)
            }
            _ => {
                let fix = "manage users with 'kvnode user', members with 'kvnode members' and snapshots with 'kvnode backup'";
                return Err(not_supported(&abbreviate(path), fix));
            }
        };
        if segments.last() == Some(&"") {
            return unnamed();
        }
        Ok(Endpoint::Catalog(Selection { scope, form }))
    }

    /// Its methods, as the value of `Allow`.
    pub(crate) fn methods(&self) -> &'static str {
        use SessionRoute::{Create, Destroy, Renew};
        if matches!(self, Endpoint::Kv(_)) {
            "GET, HEAD, PUT, DELETE, OPTIONS"
        } else if *self == Endpoint::AutopilotConfiguration {
            "GET, HEAD, PUT, OPTIONS"
        } else if matches!(
            self,
            Endpoint::Txn
                | Endpoint::HostHeartbeat
                | Endpoint::Registration(_)
                | Endpoint::Session(Create | Renew(_) | Destroy(_))
        ) {
            "PUT, OPTIONS"
        } else {
            "GET, HEAD, OPTIONS"
        }
    }

    /// Whether it describes only the ring itself. A caller that may read any key or service may read it.
    /// The one write among these, `autopilot::put`, also requires an administrator.
    pub(crate) fn describes_ring(&self) -> bool {
        matches!(
            self,
            Endpoint::Datacenters
                | Endpoint::AgentSelf
                | Endpoint::Leader
                | Endpoint::Peers
                | Endpoint::Members
                | Endpoint::RaftConfiguration
                | Endpoint::AutopilotHealth
                | Endpoint::AutopilotConfiguration
        )
    }

    pub(crate) fn allows(&self, method: &Method) -> bool {
        self.methods().split(", ").any(|allowed| allowed == method)
    }
}

/// The routes below `/v1/agent`. An ID is the rest of the path, and may contain slashes.
fn parse_agent_route(route: &str) -> Option<Endpoint> {
    use RegistrationRoute::{Check, Heartbeat, Maintenance, RemoveCheck, RemoveService, Service};
    let segments: Vec<&str> = route.splitn(3, '/').collect();
    Some(Endpoint::Registration(match segments[..] {
        ["self"] => return Some(Endpoint::AgentSelf),
        ["members"] => return Some(Endpoint::Members),
        ["services"] => return Some(Endpoint::Local(LocalRoute::Services)),
        ["checks"] => return Some(Endpoint::Local(LocalRoute::Checks)),
        ["health", "service", rest] => {
            return match rest.split_once('/')? {
                ("id", id) => Some(Endpoint::Local(LocalRoute::HealthById(id.to_owned()))),
                ("name", name) => Some(Endpoint::Local(LocalRoute::HealthByName(name.to_owned()))),
                _ => None,
            };
        }
        ["force-leave", node] => RegistrationRoute::ForceLeave(node.to_owned()),
        ["maintenance"] => Maintenance(None),
        ["service", "register"] => Service,
        ["service", "deregister", id] => RemoveService(id.to_owned()),
        ["service", "maintenance", id] => Maintenance(Some(id.to_owned())),
        ["check", "register"] => Check,
        ["check", "deregister", id] => RemoveCheck(id.to_owned()),
        ["check", "pass", id] => Heartbeat(id.to_owned(), Some(Status::Passing)),
        ["check", "warn", id] => Heartbeat(id.to_owned(), Some(Status::Warning)),
        ["check", "fail", id] => Heartbeat(id.to_owned(), Some(Status::Critical)),
        ["check", "update", id] => Heartbeat(id.to_owned(), None),
        _ => return Some(Endpoint::Local(LocalRoute::Service(route.strip_prefix("service/")?.to_owned()))),
    }))
}

impl Selection {
    /// Whether its result lists the ring's nodes, as the service [`SERVERS`].
    pub(crate) fn has_servers(&self) -> bool {
        self.form == Form::ServiceTags
            || self.service().is_some_and(|name| name.eq_ignore_ascii_case(SERVERS))
    }

    /// As in Consul, the name of a node may be given in any case.
    pub(crate) fn with_registered_spelling(mut self, view: &View) -> Selection {
        if let Scope::Node(name) = &mut self.scope
            && let Some(registered) = view.registry.node_names.spelling_of(name)
        {
            registered.clone_into(name);
        }
        self
    }

    /// The one service that it is about, if any.
    pub(crate) fn service(&self) -> Option<&str> {
        if let Scope::Service(name) = &self.scope { Some(name) } else { None }
    }

    /// The revisions of `services` and of the registry since which its result has not changed, for blocking
    /// reads.
    pub(crate) fn changed_at(&self, view: &View) -> Revisions {
        let mut at = match (&self.scope, self.form) {
            (Scope::Node(name), _) => view.node_changed_at(name),
            (_, Form::ServiceTags | Form::Nodes) => view.listed_at(),
            _ => view.changed_at(self.service()),
        };
        if self.has_servers() {
            at.registry = at.registry.max(view.registry.runners_changed_at);
        }
        at
    }

    pub(crate) fn authorize(&self, caller: &Caller) -> Result<(), Diagnostic> {
        authorize_read(caller, self.service())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_paths_are_percent_decoded() {
        let selection = Selection { scope: Scope::Node("fd00::7".parse().unwrap()), form: Form::Checks };
        assert_eq!(Endpoint::parse("/v1/health/node/fd00%3A%3A7"), Ok(Endpoint::Catalog(selection)));
    }

    #[test]
    fn other_routes_are_not_supported_and_a_missing_name_is_malformed() {
        let status = |path| Endpoint::parse(path).unwrap_err().code.http;
        for path in
            ["/v1/", "/v1/acl/tokens", "/v1/agent/connect/ca/roots", "/v1/catalog/services/x", "/v1/%ff"]
        {
            assert_eq!(status(path), 501, "{path}");
        }
        for path in [
            "/v1/health/service/",
            "/v1/health/state/",
            "/v1/catalog/node/",
            "/v1/agent/service/maintenance/",
            "/v1/session/renew/",
            "/v1/kv/%ff",
            "/v1/kv/a%00lock",
        ] {
            assert_eq!(status(path), 400, "{path}");
        }
    }
}
