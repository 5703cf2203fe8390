//! The supported paths, and the instances that each selects.

use crate::diagnostics::{malformed, not_supported};
use crate::entry::parse_key;
use crate::params::Params;
use errors::{Diagnostic, abbreviate};
use http::Method;
use percent_encoding::percent_decode_str;
use service::discovery::{Instance, Service, Snapshot};
use std::net::IpAddr;
use store::Key;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A read of the catalog, which may block.
    Catalog(Selection),
    Datacenters,
    AgentSelf,
    Leader,
    Peers,
    /// A key or a prefix.
    Kv(Key),
    Session(SessionRoute),
    Txn,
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
    /// The instances at an IP address, which stands for a Consul node.
    Node(IpAddr),
    /// An unknown node, or a state of health other than passing: unhealthy instances are not registered.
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
    pub(crate) fn parse(path: &str) -> Result<Endpoint, Diagnostic> {
        if let Some(key) = path.strip_prefix("/v1/kv/") {
            let not_text = |_| malformed(format!("the key {} is not UTF-8", abbreviate(key)));
            return Ok(Endpoint::Kv(parse_key(&percent_decode_str(key).decode_utf8().map_err(not_text)?)?));
        }
        let decoded = percent_decode_str(path).decode_utf8_lossy();
        let session = |route| Ok(Endpoint::Session(route));
        let unnamed = || Err(malformed(format!("{} lacks a name at its end", abbreviate(path))));
        let service = |name: &str| Scope::Service(name.to_owned());
        let node = |name: &str| name.parse().map_or(Scope::Nothing, Scope::Node);
        let segments: Vec<&str> = decoded.splitn(5, '/').skip(2).collect();
        let (scope, form) = match segments[..] {
            ["catalog", "datacenters"] => return Ok(Endpoint::Datacenters),
            ["agent", "self"] => return Ok(Endpoint::AgentSelf),
            ["status", "leader"] => return Ok(Endpoint::Leader),
            ["status", "peers"] => return Ok(Endpoint::Peers),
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
            ["health", "checks", name] => (service(name), Form::Checks),
            ["health", "node", name] => (node(name), Form::Checks),
            ["health", "state", "any" | "passing"] => (Scope::All, Form::Checks),
            ["health", "state", _] => (Scope::Nothing, Form::Checks),
            _ => {
                let fix = "register services with 'kvnode register', and manage users with 'kvnode user'";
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
        } else if matches!(self, Endpoint::Txn | Endpoint::Session(Create | Renew(_) | Destroy(_))) {
            "PUT, OPTIONS"
        } else {
            "GET, HEAD, OPTIONS"
        }
    }

    pub(crate) fn allows(&self, method: &Method) -> bool {
        self.methods().split(", ").any(|allowed| allowed == method)
    }
}

impl Selection {
    /// A revision since which the response has not changed. It is later at a node that has loaded its catalog later, and never 0.
    pub(crate) fn changed_at(&self, snapshot: &Snapshot) -> u64 {
        let index = match &self.scope {
            Scope::Service(name) => snapshot.index_of(&stored_name(snapshot, name)),
            Scope::All | Scope::Node(_) | Scope::Nothing => snapshot.revision(),
        };
        index.max(1)
    }

    /// The instances that the path and the filters select.
    pub(crate) fn instances<'a>(&self, snapshot: &'a Snapshot, params: &Params) -> Vec<&'a Instance> {
        let all = || snapshot.services().flat_map(|(_, service)| service.instances());
        let mut instances: Vec<&Instance> = match &self.scope {
            // Nodes have no metadata.
            _ if params.has_node_meta => Vec::new(),
            Scope::All => all().collect(),
            Scope::Service(name) => snapshot
                .service(&stored_name(snapshot, name))
                .into_iter()
                .flat_map(Service::instances)
                .collect(),
            Scope::Node(ip) => all().filter(|instance| instance.address.ip() == *ip).collect(),
            Scope::Nothing => Vec::new(),
        };
        if matches!(self.form, Form::CatalogEntries | Form::HealthEntries) {
            instances
                .retain(|instance| params.tags.iter().all(|tag| instance.details.has_tag(tag.as_bytes())));
        }
        instances
    }
}

/// Consul ignores the case of names. `kvnode register` writes lowercase ones, but another writer may not.
fn stored_name(snapshot: &Snapshot, name: &str) -> String {
    if snapshot.service(name).is_some() { name.to_owned() } else { name.to_ascii_lowercase() }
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
            ["/v1/", "/v1/acl/tokens", "/v1/agent/service/register", "/v1/catalog/services/x", "/v1/%ff"]
        {
            assert_eq!(status(path), 501, "{path}");
        }
        for path in [
            "/v1/health/service/",
            "/v1/health/state/",
            "/v1/catalog/node/",
            "/v1/session/renew/",
            "/v1/kv/%ff",
            "/v1/kv/a%00lock",
        ] {
            assert_eq!(status(path), 400, "{path}");
        }
    }
}
