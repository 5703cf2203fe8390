//! The names and records of the zone `kvnode`.
//!
//! Invariants:
//! 1. NXDOMAIN means that neither the name nor any name below it exists (RFC 8020). Resolvers that minimise query names
//!    stop at the first NXDOMAIN, so an empty non-terminal gets NODATA.
//! 2. NXDOMAIN and NODATA carry the SOA record, which limits negative caching to [`TTL_S`] (RFC 2308).
//! 3. An RRset has one TTL and no duplicates, and NS and SRV targets have address records (RFC 2181, RFC 2782).

use super::query::Query;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{NS, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The most records in an RRset. This many SRV records fit a TCP message, even with the longest name and IPv6 targets.
pub(super) const RECORDS_MAX: usize = 500;
/// The TTL of every record and of negative answers.
const TTL_S: u32 = 1;

/// What a name stands for.
#[derive(Debug)]
enum Owner {
    /// `kvnode`.
    Apex,
    /// `ns.kvnode`.
    NameServer,
    /// `NAME.service.kvnode`.
    Service(Vec<u8>),
    /// `_NAME._tcp.service.kvnode`, or the same with `_udp`: a registration has no protocol.
    Rfc2782Service(Vec<u8>),
    /// `HEX.addr.kvnode`, the target of an SRV record.
    Address(IpAddr),
    EmptyNonTerminal,
    Nonexistent,
}

/// The contents of a response.
#[derive(Debug, Default)]
pub(super) struct Answer {
    pub(super) code: ResponseCode,
    pub(super) is_authoritative: bool,
    pub(super) records: Vec<Record>,
    pub(super) authorities: Vec<Record>,
    pub(super) additionals: Vec<Record>,
}

/// The service whose instances [`answer`] needs, if any.
pub(super) fn service(query: &Query) -> Option<Vec<u8>> {
    if let Ok((_, Owner::Service(name) | Owner::Rfc2782Service(name))) = classify(query) {
        Some(name)
    } else {
        None
    }
}

/// Answers a query that arrived at `local_ip`. `instances` are those of its [`service`], or `None` if they are unknown.
pub(super) fn answer(query: &Query, instances: Option<&[SocketAddr]>, local_ip: IpAddr) -> Answer {
    let (question, owner) = match classify(query) {
        Ok(classified) => classified,
        Err(code) => return Answer { code, ..Answer::default() },
    };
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
    match (&owner, instances) {
        (Owner::Service(_) | Owner::Rfc2782Service(_), None) => {
            return Answer { code: ResponseCode::ServFail, ..Answer::default() };
        }
        (Owner::Service(_) | Owner::Rfc2782Service(_), Some([])) | (Owner::Nonexistent, _) => {
            answer.code = ResponseCode::NXDomain;
        }
        (Owner::Service(_), Some(instances)) => {
            for (record_type, is_ipv4) in [(RecordType::A, true), (RecordType::AAAA, false)] {
                if wants(record_type) {
                    let ips = instances.iter().map(SocketAddr::ip).filter(|ip| ip.is_ipv4() == is_ipv4);
                    answer.records.extend(rrset(ips, query).into_iter().map(|ip| address(name, ip)));
                }
            }
            if wants(RecordType::SRV) {
                add_srv(&mut answer, query, name, instances, 0);
            }
        }
        // HAProxy, which uses only this form, sends no traffic to a target of weight 0.
        (Owner::Rfc2782Service(_), Some(instances)) => add_srv(&mut answer, query, name, instances, 1),
        (Owner::Apex, _) => {
            answer.records = vec![soa(name), record(name, RData::NS(NS(name_server())))];
            if wants(RecordType::NS) {
                answer.additionals.push(address(&name_server(), local_ip));
            }
        }
        (Owner::NameServer, _) => answer.records.push(address(name, local_ip)),
        (Owner::Address(ip), _) => answer.records.push(address(name, *ip)),
        (Owner::EmptyNonTerminal, _) => {}
    }
    answer.records.retain(|record| wants(record.record_type()));
    if answer.records.is_empty() {
        answer.authorities.push(soa(&fqdn(&["kvnode"])));
        answer.additionals.clear();
    }
    answer
}

/// The question and what its name stands for, or the code with which the query is rejected.
fn classify(query: &Query) -> Result<(&hickory_proto::op::Query, Owner), ResponseCode> {
    let question = query.validate()?;
    let is_transfer = matches!(question.query_type, RecordType::AXFR | RecordType::IXFR);
    if is_transfer || !matches!(question.query_class, DNSClass::IN | DNSClass::ANY) {
        return Err(ResponseCode::Refused);
    }
    let name = question.name.to_lowercase();
    let owner = match name.iter().collect::<Vec<&[u8]>>().as_slice() {
        [b"kvnode"] => Owner::Apex,
        [b"ns", b"kvnode"] => Owner::NameServer,
        [b"service" | b"addr", b"kvnode"] | [b"_tcp" | b"_udp", b"service", b"kvnode"] => {
            Owner::EmptyNonTerminal
        }
        [service, b"service", b"kvnode"] => Owner::Service(service.to_vec()),
        [[b'_', service @ ..], b"_tcp" | b"_udp", b"service", b"kvnode"] => {
            Owner::Rfc2782Service(service.to_vec())
        }
        [hex, b"addr", b"kvnode"] => parse_hex_address(hex).map_or(Owner::Nonexistent, Owner::Address),
        [.., b"kvnode"] => Owner::Nonexistent,
        _ => return Err(ResponseCode::Refused),
    };
    Ok((question, owner))
}

/// The first [`RECORDS_MAX`] distinct values, rotated by the query's id because many clients use only the first record.
fn rrset<T: Ord>(values: impl Iterator<Item = T>, query: &Query) -> Vec<T> {
    let mut values: Vec<T> = values.collect::<BTreeSet<T>>().into_iter().take(RECORDS_MAX).collect();
    let first = usize::from(query.header.id).checked_rem(values.len()).unwrap_or(0);
    values.rotate_left(first);
    values
}

/// Adds an SRV record for each instance, and the targets' addresses as additional records.
fn add_srv(answer: &mut Answer, query: &Query, name: &Name, instances: &[SocketAddr], weight: u16) {
    let mut targets = BTreeSet::new();
    for (ip, port) in rrset(instances.iter().map(|instance| (instance.ip(), instance.port())), query) {
        let target = address_name(ip);
        if targets.insert(ip) {
            answer.additionals.push(address(&target, ip));
        }
        answer.records.push(record(name, RData::SRV(SRV::new(0, weight, port, target))));
    }
}

fn parse_hex_address(label: &[u8]) -> Option<IpAddr> {
    let hex = core::str::from_utf8(label).ok()?;
    match hex.len() {
        8 => u32::from_str_radix(hex, 16).ok().map(|bits| Ipv4Addr::from(bits).into()),
        32 => u128::from_str_radix(hex, 16).ok().map(|bits| Ipv6Addr::from(bits).into()),
        _ => None,
    }
}

fn address_name(ip: IpAddr) -> Name {
    let hex = match ip {
        IpAddr::V4(ip) => format!("{:08x}", u32::from(ip)),
        IpAddr::V6(ip) => format!("{:032x}", u128::from(ip)),
    };
    fqdn(&[&hex, "addr", "kvnode"])
}

fn name_server() -> Name {
    fqdn(&["ns", "kvnode"])
}

fn fqdn(labels: &[&str]) -> Name {
    Name::from_labels(labels.iter().map(|label| label.as_bytes())).expect("our own labels have 1 to 32 bytes")
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL_S, data)
}

fn address(name: &Name, ip: IpAddr) -> Record {
    record(name, ip.into())
}

/// The zone cannot be transferred, so only the last field, the TTL of negative answers, has an effect.
fn soa(apex: &Name) -> Record {
    record(apex, RData::SOA(SOA::new(name_server(), fqdn(&["nobody", "invalid"]), 1, 60, 60, 60, TTL_S)))
}
