//! The fields that Consul's parameter `filter` can name in each kind of element of a response. A field is at
//! its path (`Direct`), or in each element of a list (`InElements`). The fields of the service mesh are
//! `Omitted`: a filter may name them, but they are always empty.
//!
//! Each function takes a field's path, such as `["Meta", "version"]`, and returns `None` if it is unknown.

use filter::schema::FieldType::{self, Container, Flag, Numeric, Text};
use filter::schema::Place::{self, Direct, InElements, Omitted};

pub(crate) fn node(path: &[&str]) -> Option<(Place, FieldType)> {
    match path {
        ["ID" | "Node" | "Address" | "Datacenter"] | ["TaggedAddresses" | "Meta", _] => Some((Direct, Text)),
        ["TaggedAddresses" | "Meta"] => Some((Direct, Container)),
        ["PeerName"] => Some((Omitted, Text)),
        _ => None,
    }
}

pub(crate) fn service(path: &[&str]) -> Option<(Place, FieldType)> {
    match path {
        ["ID" | "Service" | "Address"] | ["Meta", _] | ["TaggedAddresses", _, "Address"] => {
            Some((Direct, Text))
        }
        ["Port"] | ["TaggedAddresses", _, "Port"] | ["Weights", "Passing" | "Warning"] => {
            Some((Direct, Numeric))
        }
        ["Tags" | "Meta" | "TaggedAddresses"] => Some((Direct, Container)),
        ["EnableTagOverride"] => Some((Direct, Flag)),
        ["Connect", "Native"] | ["Proxy", .., "Checks" | "ParsedFromCheck" | "DialedDirectly"] => {
            Some((Omitted, Flag))
        }
        ["Proxy", .., name] if name.ends_with("Port") => Some((Omitted, Numeric)),
        ["Kind" | "PeerName"] | ["Proxy" | "Connect", _, ..] => Some((Omitted, Text)),
        _ => None,
    }
}

pub(crate) fn check(path: &[&str]) -> Option<(Place, FieldType)> {
    match path {
        [
            "Node" | "CheckID" | "Name" | "Status" | "Notes" | "Output" | "Type" | "ServiceID"
            | "ServiceName",
        ] => Some((Direct, Text)),
        ["ServiceTags"] => Some((Direct, Container)),
        _ => None,
    }
}

/// An entry of the catalog has the fields of its node, and those of its instance with the prefix `Service`.
/// Two are renamed: the node's `Meta` is `NodeMeta`, and the instance's `Service` is `ServiceName`.
pub(crate) fn catalog_entry(path: &[&str]) -> Option<(Place, FieldType)> {
    match path {
        ["ServiceName"] | ["NodeMeta", _] => Some((Direct, Text)),
        ["NodeMeta"] => Some((Direct, Container)),
        [] | ["Meta" | "ServiceService", ..] => None,
        [first, rest @ ..] => first
            .strip_prefix("Service")
            .map_or_else(|| node(path), |name| service(&[&[name], rest].concat())),
    }
}

pub(crate) fn health_entry(path: &[&str]) -> Option<(Place, FieldType)> {
    match path {
        ["Node", rest @ ..] => node(rest),
        ["Service", rest @ ..] => service(rest),
        ["Checks"] => Some((Direct, Container)),
        ["Checks", rest @ ..] => check(rest).map(|(_, field_type)| (InElements, field_type)),
        _ => None,
    }
}

pub(crate) fn member(path: &[&str]) -> Option<(Place, FieldType)> {
    match path {
        ["Name" | "Addr"] | ["Tags", _] => Some((Direct, Text)),
        ["Port" | "Status"] => Some((Direct, Numeric)),
        ["Tags"] => Some((Direct, Container)),
        _ => None,
    }
}
