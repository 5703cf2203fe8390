//! The fields that the parameter `filter` can name in each kind of element. Those of the service mesh exist, and are empty.

use filter::Place::{self, Direct, InElements, Omitted};

pub(crate) fn node(path: &[&str]) -> Option<Place> {
    match path {
        ["ID" | "Node" | "Address" | "Datacenter" | "TaggedAddresses" | "Meta"]
        | ["TaggedAddresses" | "Meta", _] => Some(Direct),
        ["PeerName"] => Some(Omitted),
        _ => None,
    }
}

pub(crate) fn service(path: &[&str]) -> Option<Place> {
    match path {
        [
            "ID" | "Service" | "Tags" | "Address" | "Port" | "EnableTagOverride" | "Meta" | "TaggedAddresses",
        ]
        | ["Meta", _]
        | ["TaggedAddresses", _, "Address" | "Port"]
        | ["Weights", "Passing" | "Warning"] => Some(Direct),
        ["Kind" | "PeerName"] | ["Proxy" | "Connect", _, ..] => Some(Omitted),
        _ => None,
    }
}

pub(crate) fn check(path: &[&str]) -> Option<Place> {
    match path {
        [
            "Node" | "CheckID" | "Name" | "Status" | "Notes" | "Output" | "Type" | "ServiceID"
            | "ServiceName" | "ServiceTags",
        ] => Some(Direct),
        _ => None,
    }
}

pub(crate) fn catalog_entry(path: &[&str]) -> Option<Place> {
    match path {
        ["ServiceName" | "NodeMeta"] | ["NodeMeta", _] => Some(Direct),
        [] | ["Meta" | "ServiceService", ..] => None,
        [first, rest @ ..] => first
            .strip_prefix("Service")
            .map_or_else(|| node(path), |name| service(&[&[name], rest].concat())),
    }
}

pub(crate) fn health_entry(path: &[&str]) -> Option<Place> {
    match path {
        ["Node", rest @ ..] => node(rest),
        ["Service", rest @ ..] => service(rest),
        ["Checks"] => Some(Direct),
        ["Checks", rest @ ..] => check(rest).and(Some(InElements)),
        _ => None,
    }
}

pub(crate) fn member(path: &[&str]) -> Option<Place> {
    matches!(path, ["Name" | "Addr" | "Port" | "Status" | "Tags"] | ["Tags", _]).then_some(Direct)
}
