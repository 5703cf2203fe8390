//! The names and records of the zone, which is `kvnode` in these comments.
//!
//! An *empty non-terminal* is a name without records that has names below it, such as `service.kvnode`.
//! NODATA is a successful response without records.
//!
//! Invariants:
//! 1. NXDOMAIN means that neither the name nor any name below it exists (RFC 8020). Resolvers that minimise
//!    query names stop at the first NXDOMAIN, so an empty non-terminal gets NODATA.
//! 2. NXDOMAIN and NODATA carry the SOA record, which limits negative caching to [`TTL_S`] (RFC 2308).
//! 3. An RRset has one TTL and no duplicates, and NS and SRV targets have address records (RFC 2181, RFC
//!    2782).

use config::discovery::DiscoverySettings;
use dns_server::query::Query;
use dns_server::response::Answer;
use hickory_proto::op::{self, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, NS, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The most records in an RRset. This many SRV records fit a TCP message, even with the longest service name
/// and IPv6 targets, unless the zone or a tag makes the names longer still. The response is then truncated.
pub(super) const RECORDS_MAX: usize = 500;
/// The TTL of every record and of negative answers.
const TTL_S: u32 = 1;
/// The longest chain of aliases that is followed.
const ALIASES_MAX: usize = 8;

/// The instances that a name asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Selector<'a> {
    pub(super) service: &'a str,
    pub(super) tag: Option<Vec<u8>>,
}

/// What a name asks the catalog for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    Service(&'a Selector<'a>),
    /// The host with this lowercase name. Its address is its only target.
    Node(&'a str),
}

/// Where instances are, each with its weight if it was registered with one. A target may repeat.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Targets {
    pub(super) addresses: Vec<(SocketAddr, Option<u16>)>,
    /// Those that were registered with a host name.
    pub(super) hosts: Vec<((Name, u16), Option<u16>)>,
}

impl Targets {
    pub(super) fn at(addresses: &[SocketAddr]) -> Targets {
        Targets { addresses: addresses.iter().map(|address| (*address, None)).collect(), hosts: Vec::new() }
    }

    fn has_weights(&self) -> bool {
        self.addresses.iter().any(|(_, weight)| weight.is_some())
            || self.hosts.iter().any(|(_, weight)| weight.is_some())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.hosts.is_empty()
    }

    /// Ignores a host that is no domain name.
    pub(super) fn add_host(&mut self, host: &str, port: u16, weight: Option<u16>) {
        if self.hosts.len() < RECORDS_MAX
            && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
            && let Ok(name) = Name::from_labels(host.trim_end_matches('.').split('.').map(str::as_bytes))
        {
            self.hosts.push(((name, port), weight));
        }
    }
}

/// What the catalog knows about a [`Subject`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Instances {
    /// If there are none, the name does not exist.
    Known(Targets),
    /// There are none, but a name below this one has some.
    OnlyBelow,
    /// The catalog is unavailable, or has no instances but may lack some. The response is SERVFAIL.
    Unknown,
}

/// What a name stands for. Below the apex, the datacenter may precede the zone:
/// `NAME.service.dc1[.dc].kvnode`.
#[derive(Debug)]
enum Owner<'a> {
    /// `kvnode`.
    Apex,
    /// `ns.kvnode`.
    NameServer,
    /// `[TAG.]NAME.service.kvnode`.
    Service(Selector<'a>),
    /// `_NAME._TAG[.service].kvnode`. The tags `tcp` and `udp` select all instances: a registration has no
    /// protocol.
    Rfc2782Service(Selector<'a>),
    /// `NAME.node.kvnode`. The name may have dots.
    Node(String),
    /// `HEX.addr.kvnode`, the target of an SRV record.
    Address(IpAddr),
    EmptyNonTerminal,
    Nonexistent,
}

/// The zone that a node serves.
#[derive(Debug)]
pub(super) struct Zone {
    pub(super) apex: Name,
    datacenter: Vec<u8>,
}

impl Zone {
    pub(super) fn new(settings: &DiscoverySettings) -> Zone {
        Zone {
            apex: fqdn(settings.zone.split('.').map(str::as_bytes)),
            datacenter: settings.datacenter.clone().into(),
        }
    }

    /// Whether [`Zone::answer`] will read the catalog.
    pub(super) fn needs_catalog(&self, query: &Query) -> bool {
        query.validate().is_ok_and(|question| {
            matches!(
                self.owner(&question.name.to_lowercase()),
                Some(Owner::Service(_) | Owner::Rfc2782Service(_) | Owner::Node(_))
            )
        })
    }

    /// Answers a query that arrived at `local_ip`, and follows the aliases within the zone (RFC 1034,
    /// section 4.3.2).
    pub(super) fn answer(
        &self,
        query: &Query,
        local_ip: IpAddr,
        mut look_up: impl FnMut(Subject<'_>) -> Instances,
    ) -> Answer {
        let question = match query.validate() {
            Ok(question) => question,
            Err(code) => return Answer::failure(code),
        };
        let mut answer = self.answer_one(query, question, local_ip, &mut look_up);
        for _ in 0..ALIASES_MAX {
            let Some(RData::CNAME(CNAME(alias))) = answer.records.last().map(|record| &record.data) else {
                break;
            };
            let is_loop = answer.records.iter().any(|record| record.name == *alias);
            if is_loop || question.query_type == RecordType::CNAME || !self.apex.zone_of(alias) {
                break;
            }
            let rest = self.answer_one(
                query,
                &op::Query::query(alias.clone(), question.query_type),
                local_ip,
                &mut look_up,
            );
            let is_last = rest.records.is_empty();
            answer.append(rest);
            if is_last {
                break;
            }
        }
        answer
    }

    /// Answers one question, without following an alias. It collects the name's records, and then keeps those
    /// of the wanted type, and any CNAME, which answers every type.
    fn answer_one(
        &self,
        query: &Query,
        question: &op::Query,
        local_ip: IpAddr,
        look_up: impl FnOnce(Subject<'_>) -> Instances,
    ) -> Answer {
        let lowercase = question.name.to_lowercase();
        let Some(owner) = self.owner(&lowercase) else { return Answer::failure(ResponseCode::Refused) };
        // A dual-stack socket reports IPv4 addresses as IPv4-mapped.
        let local_ip = local_ip.to_canonical();
        let wants = |record_type| [RecordType::ANY, record_type].contains(&question.query_type);
        // Records repeat the question's name, so its case is preserved.
        let name = &question.name;
        let mut answer = Answer {
            // RFC 1034, section 3.7.1: never for QCLASS=*.
            is_authoritative: question.query_class == DNSClass::IN,
            ..Answer::default()
        };
        match &owner {
            Owner::Service(selector) | Owner::Rfc2782Service(selector) => {
                self.add_instances(&mut answer, query, question, &owner, look_up(Subject::Service(selector)));
            }
            Owner::Node(node) => {
                self.add_instances(&mut answer, query, question, &owner, look_up(Subject::Node(node)));
            }
            Owner::Apex => {
                answer.records = vec![self.soa(name), record(name, RData::NS(NS(self.name_server())))];
                if wants(RecordType::NS) {
                    answer.additionals.push(address(&self.name_server(), local_ip));
                }
            }
            Owner::NameServer => answer.records.push(address(name, local_ip)),
            Owner::Address(ip) => answer.records.push(address(name, *ip)),
            Owner::EmptyNonTerminal => {}
            Owner::Nonexistent => answer.code = ResponseCode::NXDomain,
        }
        if answer.code == ResponseCode::ServFail {
            return Answer::failure(answer.code);
        }
        answer
            .records
            .retain(|record| wants(record.record_type()) || record.record_type() == RecordType::CNAME);
        if answer.records.is_empty() {
            answer.authorities.push(self.soa(&self.apex));
            answer.additionals.clear();
        }
        answer
    }

    /// Adds what the catalog has for a service or a node.
    fn add_instances(
        &self,
        answer: &mut Answer,
        query: &Query,
        question: &op::Query,
        owner: &Owner<'_>,
        instances: Instances,
    ) {
        let targets = match instances {
            Instances::Known(targets) if !targets.is_empty() => targets,
            Instances::OnlyBelow => return,
            Instances::Known(_) => {
                answer.code = ResponseCode::NXDomain;
                return;
            }
            Instances::Unknown => {
                answer.code = ResponseCode::ServFail;
                return;
            }
        };
        let wants = |record_type| [RecordType::ANY, record_type].contains(&question.query_type);
        let (name, is_rfc_2782) = (&question.name, matches!(owner, Owner::Rfc2782Service(_)));
        for (record_type, is_ipv4) in [(RecordType::A, true), (RecordType::AAAA, false)] {
            if wants(record_type) && !is_rfc_2782 {
                let ips = targets
                    .addresses
                    .iter()
                    .map(|(address, _)| address.ip())
                    .filter(|ip| ip.is_ipv4() == is_ipv4);
                answer.records.extend(rrset(ips, query).into_iter().map(|ip| address(name, ip)));
            }
        }
        if wants(RecordType::SRV) && !matches!(owner, Owner::Node(_)) {
            // The weight of an instance without its own is normally 0. It is 1 beside instances with weights,
            // and in the form of RFC 2782, because HAProxy, which uses only that form, sends no traffic to a
            // target of weight 0.
            let default_weight = (is_rfc_2782 || targets.has_weights()).into();
            self.add_srv(answer, query, name, &targets, default_weight);
        } else if targets.addresses.is_empty()
            && !is_rfc_2782
            && [RecordType::A, RecordType::AAAA, RecordType::CNAME].into_iter().any(wants)
        {
            // Without any address, the name is an alias of one host name, since a name can have only one
            // CNAME.
            let first = rrset(targets.hosts.into_iter(), query).into_iter().take(1);
            answer.records.extend(first.map(|((host, _), _)| record(name, RData::CNAME(CNAME(host)))));
        }
    }

    /// What a lowercase name stands for; `None` if it is outside the zone.
    fn owner<'a>(&self, name: &'a Name) -> Option<Owner<'a>> {
        let mut labels: Vec<&[u8]> = name.iter().collect();
        if !self.apex.iter().rev().all(|label| labels.pop() == Some(label)) {
            return None;
        }
        // The zone is removed from the end, and now the optional `DATACENTER[.dc]`. In the match below,
        // `None` means that the name is in the zone, but does not exist.
        if labels.ends_with(&[&self.datacenter, b"dc"]) {
            labels.pop();
        }
        let has_datacenter = labels.pop_if(|label| *label == self.datacenter).is_some();
        let selector = |service, tag| Some(Selector { service: core::str::from_utf8(service).ok()?, tag });
        let owner = match labels[..] {
            [] if !has_datacenter => Some(Owner::Apex),
            [b"ns"] if !has_datacenter => Some(Owner::NameServer),
            [b"dc"] if !has_datacenter => Some(Owner::EmptyNonTerminal),
            // These are proper suffixes of the names that follow, such as `service` and `_tcp.service`.
            [] | [b"service" | b"node" | b"addr" | [b'_', ..]] | [[b'_', ..], b"service"] => {
                Some(Owner::EmptyNonTerminal)
            }
            [[b'_', service @ ..], [b'_', tag @ ..]]
            | [[b'_', service @ ..], [b'_', tag @ ..], b"service"] => {
                let tag = (tag != b"tcp" && tag != b"udp").then(|| tag.to_vec());
                selector(service, tag).map(Owner::Rfc2782Service)
            }
            // A name of the form of RFC 2782 has exactly two labels, and both start with an underscore.
            [.., [b'_', ..], b"service"] => None,
            [ref tag @ .., service, b"service"] => {
                selector(service, (!tag.is_empty()).then(|| tag.join(&b'.'))).map(Owner::Service)
            }
            [ref name @ .., b"node"] => String::from_utf8(name.join(&b'.')).ok().map(Owner::Node),
            [hex, b"addr"] => parse_hex_address(hex).map(Owner::Address),
            _ => None,
        };
        Some(owner.unwrap_or(Owner::Nonexistent))
    }

    /// Adds an SRV record for each instance, and the targets' addresses as additional records.
    fn add_srv(
        &self,
        answer: &mut Answer,
        query: &Query,
        name: &Name,
        instances: &Targets,
        default_weight: u16,
    ) {
        let mut targets = BTreeSet::new();
        for (instance, weight) in rrset(weighted(&instances.addresses, default_weight), query) {
            let (ip, port) = (instance.ip(), instance.port());
            let target = self.address_name(ip);
            if targets.insert(ip) {
                answer.additionals.push(address(&target, ip));
            }
            answer.records.push(record(name, RData::SRV(SRV::new(0, weight, port, target))));
        }
        let hosts = rrset(weighted(&instances.hosts, default_weight), query)
            .into_iter()
            .take(RECORDS_MAX.saturating_sub(instances.addresses.len()));
        answer.records.extend(
            hosts.map(|((host, port), weight)| record(name, RData::SRV(SRV::new(0, weight, port, host)))),
        );
    }

    fn address_name(&self, ip: IpAddr) -> Name {
        let hex = match ip {
            IpAddr::V4(ip) => format!("{:08x}", u32::from(ip)),
            IpAddr::V6(ip) => format!("{:032x}", u128::from(ip)),
        };
        fqdn([hex.as_bytes(), b"addr"].into_iter().chain(self.apex.iter()))
    }

    fn name_server(&self) -> Name {
        fqdn([b"ns".as_slice()].into_iter().chain(self.apex.iter()))
    }

    /// The zone cannot be transferred, so only the last field, the TTL of negative answers, has an effect.
    fn soa(&self, owner: &Name) -> Record {
        let mailbox = fqdn(["nobody", "invalid"].map(str::as_bytes));
        record(owner, RData::SOA(SOA::new(self.name_server(), mailbox, 1, 60, 60, 60, TTL_S)))
    }
}

/// Each target once, with its weight.
fn weighted<T: Clone + Ord>(targets: &[(T, Option<u16>)], default: u16) -> impl Iterator<Item = (T, u16)> {
    BTreeMap::from_iter(targets.iter().map(|(target, weight)| (target.clone(), weight.unwrap_or(default))))
        .into_iter()
}

/// The first [`RECORDS_MAX`] distinct values, rotated by the query's id because many clients use only the
/// first record.
fn rrset<T: Ord>(values: impl Iterator<Item = T>, query: &Query) -> Vec<T> {
    let mut values: Vec<T> = values.collect::<BTreeSet<T>>().into_iter().take(RECORDS_MAX).collect();
    let first = usize::from(query.header.id).checked_rem(values.len()).unwrap_or(0);
    values.rotate_left(first);
    values
}

fn parse_hex_address(label: &[u8]) -> Option<IpAddr> {
    let hex = core::str::from_utf8(label).ok()?;
    match hex.len() {
        8 => u32::from_str_radix(hex, 16).ok().map(|bits| Ipv4Addr::from(bits).into()),
        32 => u128::from_str_radix(hex, 16).ok().map(|bits| Ipv6Addr::from(bits).into()),
        _ => None,
    }
}

fn fqdn<'a>(labels: impl IntoIterator<Item = &'a [u8]>) -> Name {
    Name::from_labels(labels).expect("the settings bound the zone, and our own labels have 1 to 32 bytes")
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL_S, data)
}

fn address(name: &Name, ip: IpAddr) -> Record {
    record(name, ip.into())
}
