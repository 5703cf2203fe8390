//! Conformance of `query`, `zone` and `response`, from the bytes of a query to the bytes of its response.

use super::registry::look_up;
use super::zone::{Instances, RECORDS_MAX, Targets, Zone};
use config::discovery::{DiscoverySettings, NAME_BYTES_MAX};
use core::time::Duration;
use dns_server::query::Query;
use dns_server::response::{self, Answer, Transport};
use formats::discovery::Details;
use formats::discovery::registry::Registry;
use hickory_proto::op::ResponseCode::{FormErr, NXDomain, NoError, NotImp, Refused, ServFail};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Record;
use hickory_proto::rr::RecordType::{self, A, AAAA, ANY, AXFR, HTTPS, IXFR, NS, OPT, SOA, SRV};
use proptest::prelude::*;
use service::discovery::{ServiceTable, View};
use std::net::SocketAddr;
use store::collection::CollectionItem;
use store::{Key, LeaseId, Value};

const WEB: &str = "web.service.kvnode";
const ONE: &[&str] = &["10.2.1.7:80"];
const DO: u16 = 0x8000;

/// A query with id 0, built by hand so that the tests do not share the server's idea of the format.
fn query(name: &str, record_type: RecordType) -> Vec<u8> {
    let mut message = vec![0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.').chain([""]) {
        message.push(u8::try_from(label.len()).unwrap());
        message.extend(label.bytes());
    }
    message.extend(u16::from(record_type).to_be_bytes());
    message.extend([0, 1]);
    message
}

fn with_opt(mut message: Vec<u8>, payload_bytes: u16, version: u8, flags: u16, options: &[u8]) -> Vec<u8> {
    message[11] += 1;
    message.extend([0, 0, 41]);
    message.extend(payload_bytes.to_be_bytes());
    message.extend([0, version]);
    message.extend(flags.to_be_bytes());
    message.extend(u16::try_from(options.len()).unwrap().to_be_bytes());
    message.extend(options);
    message
}

fn zone(name: &str) -> Zone {
    Zone::new(&DiscoverySettings { zone: name.to_owned(), ..DiscoverySettings::default() })
}

fn respond(message: &[u8], instances: Option<&[SocketAddr]>, transport: Transport) -> Vec<u8> {
    respond_in(&zone("kvnode"), message, instances, transport)
}

fn respond_in(
    zone: &Zone,
    message: &[u8],
    instances: Option<&[SocketAddr]>,
    transport: Transport,
) -> Vec<u8> {
    let query = Query::parse(message).expect("a query");
    let answer = zone.answer(&query, "::ffff:10.2.1.3".parse().unwrap(), |_| {
        instances.map_or(Instances::Unknown, |known| Instances::Known(Targets::at(known)))
    });
    response::encode(&query, answer, transport).unwrap()
}

fn respond_to(message: &[u8], instances: &[&str]) -> Message {
    let instances: Vec<SocketAddr> = instances.iter().map(|instance| instance.parse().unwrap()).collect();
    Message::from_vec(&respond(message, Some(&instances), Transport::Udp)).unwrap()
}

fn data(records: &[Record]) -> Vec<String> {
    records.iter().map(|record| record.data.to_string()).collect()
}

fn ipv4_instances(count: u32) -> Vec<SocketAddr> {
    (0..count).map(|n| (std::net::Ipv4Addr::from(0x0a00_0000 + n), 80).into()).collect()
}

#[test]
fn a_service_has_address_and_srv_records_without_duplicates() {
    let web = ["10.2.1.7:80", "10.2.1.7:81", "10.2.1.8:80", "[fd00::3]:80", "[fd00:0::3]:80"];
    assert_eq!(data(&respond_to(&query(WEB, A), &web).answers), ["10.2.1.7", "10.2.1.8"]);
    assert_eq!(data(&respond_to(&query(WEB, AAAA), &web).answers), ["fd00::3"]);
    assert_eq!(respond_to(&query(WEB, ANY), &web).answers.len(), 7);
    let srv = respond_to(&query(WEB, SRV), &web);
    assert_eq!(srv.answers.len(), 4);
    assert_eq!(data(&srv.answers)[..2], ["0 0 80 0a020107.addr.kvnode.", "0 0 81 0a020107.addr.kvnode."]);
    assert_eq!(data(&srv.additionals), ["10.2.1.7", "10.2.1.8", "fd00::3"]);
    for target in &srv.additionals {
        let name = target.name.to_string();
        let resolved = respond_to(&query(name.trim_end_matches('.'), target.record_type()), &[]);
        assert_eq!(resolved.answers, core::slice::from_ref(target));
    }
}

#[test]
fn rfc_2782_names_have_srv_records_with_a_weight() {
    for name in
        ["_web._tcp.service.kvnode", "_Web._UDP.service.kvnode", "_web._tcp.kvnode", "_web._tcp.dc1.kvnode"]
    {
        let message = query(name, SRV);
        assert!(zone("kvnode").needs_catalog(&Query::parse(&message).unwrap()));
        assert_eq!(data(&respond_to(&message, ONE).answers), ["0 1 80 0a020107.addr.kvnode."]);
    }
}

#[test]
fn the_first_record_rotates() {
    let mut message = query(WEB, A);
    message[1] = 1;
    assert_eq!(
        data(&respond_to(&message, &["10.2.1.7:80", "10.2.1.8:80"]).answers),
        ["10.2.1.8", "10.2.1.7"]
    );
}

#[test]
fn the_apex_has_soa_and_ns_records_and_the_name_server_has_an_address() {
    let soa = respond_to(&query("kvnode", SOA), &[]);
    assert_eq!(data(&soa.answers), ["ns.kvnode. nobody.invalid. 1 60 60 60 1"]);
    let ns = respond_to(&query("kvnode", NS), &[]);
    assert_eq!(data(&ns.answers), ["ns.kvnode."]);
    assert_eq!(data(&ns.additionals), ["10.2.1.3"]);
    assert_eq!(respond_to(&query("ns.kvnode", A), &[]).answers, ns.additionals);
}

#[test]
fn negative_answers_distinguish_nodata_from_nxdomain_and_carry_the_soa() {
    let cases: [(&str, RecordType, &[&str], ResponseCode); 21] = [
        ("kvnode", A, &[], NoError),
        ("service.kvnode", A, &[], NoError),
        ("service.kvnode", NS, &[], NoError),
        ("addr.kvnode", SOA, &[], NoError),
        ("_tcp.service.kvnode", A, &[], NoError),
        ("_udp.service.kvnode", SRV, &[], NoError),
        ("_tcp.kvnode", SRV, &[], NoError),
        ("dc.kvnode", A, &[], NoError),
        ("dc1.dc.kvnode", A, &[], NoError),
        ("web.service.dc2.dc.kvnode", A, ONE, NXDomain),
        ("_web._tcp.service.kvnode", A, ONE, NoError),
        ("ns.kvnode", AAAA, &[], NoError),
        ("0a020107.addr.kvnode", AAAA, &[], NoError),
        (WEB, AAAA, ONE, NoError),
        (WEB, HTTPS, ONE, NoError),
        (WEB, RecordType::Unknown(65_280), ONE, NoError),
        (WEB, A, &[], NXDomain),
        ("_web._tcp.service.kvnode", SRV, &[], NXDomain),
        ("web._tcp.service.kvnode", SRV, ONE, NXDomain),
        ("web.other.kvnode", A, ONE, NXDomain),
        ("0a0201.addr.kvnode", A, &[], NXDomain),
    ];
    let soa = respond_to(&query("kvnode", SOA), &[]).answers;
    for (name, record_type, instances, code) in cases {
        let response = respond_to(&query(name, record_type), instances);
        assert_eq!((response.response_code, response.authoritative), (code, true), "{name} {record_type}");
        assert!(response.answers.is_empty() && response.additionals.is_empty(), "{name} {record_type}");
        assert_eq!(response.authorities, soa, "{name} {record_type}");
        assert_eq!(response.queries[0].query_type, record_type);
    }
}

#[test]
fn a_failed_lookup_is_servfail_for_every_type() {
    for (name, record_type) in [(WEB, A), (WEB, HTTPS), ("_web._tcp.service.kvnode", SRV)] {
        let response = Message::from_vec(&respond(&query(name, record_type), None, Transport::Udp)).unwrap();
        assert_eq!((response.response_code, response.authoritative), (ServFail, false));
        assert_eq!(response.all_sections().count(), 0);
    }
}

#[test]
fn the_case_of_the_question_is_preserved() {
    for (name, record_type) in [("wEb.SerVice.kvNODE", A), ("KvNode", NS), ("0A020107.aDDr.KVnode", A)] {
        let response = respond_to(&query(name, record_type), ONE);
        assert_eq!(response.queries[0].name.to_ascii(), format!("{name}."));
        assert_eq!(response.answers[0].name.to_ascii(), format!("{name}."));
    }
}

#[test]
fn only_the_rd_and_cd_flags_are_copied() {
    let mut message = query(WEB, A);
    assert_eq!(respond(&message, Some(&ipv4_instances(1)), Transport::Udp)[2..4], [0x84, 0x00]);
    message[2..4].copy_from_slice(&[0x07, 0xff]);
    assert_eq!(respond(&message, Some(&ipv4_instances(1)), Transport::Udp)[2..4], [0x85, 0x10]);
}

#[test]
fn the_do_bit_is_copied_and_other_edns_flags_and_options_are_ignored() {
    assert!(respond_to(&query(WEB, A), ONE).edns.is_none());
    // A cookie, a client subnet with an unknown family, and an unassigned option.
    let options = [0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8, 0, 8, 0, 4, 0, 9, 0, 0, 0, 100, 0, 0];
    for flags in [0, DO, 0x7fff, 0xffff] {
        let response = respond_to(&with_opt(query(WEB, A), 4096, 0, flags, &options), ONE);
        assert_eq!(data(&response.answers), ["10.2.1.7"]);
        let edns = response.edns.unwrap();
        assert_eq!((u16::from(*edns.flags()), edns.version(), edns.max_payload()), (flags & DO, 0, 1232));
        assert!(edns.options().as_ref().is_empty());
    }
}

#[test]
fn a_later_edns_version_gets_badvers() {
    let response = respond_to(&with_opt(query(WEB, A), 1232, 1, DO, &[0xff]), ONE);
    assert_eq!(u16::from(response.response_code), 16);
    assert_eq!((response.queries.len(), response.answers.len(), response.authoritative), (1, 0, false));
    assert_eq!(response.edns.unwrap().version(), 0);
}

#[test]
fn an_invalid_opt_record_gets_formerr_with_an_opt_record() {
    let valid = with_opt(query(WEB, A), 1232, 0, 0, &[]);
    let mut in_answer_section = valid.clone();
    in_answer_section.swap(7, 11);
    let mut with_owner = valid.clone();
    with_owner.splice(valid.len() - 11..valid.len() - 11, [1, b'x']);
    let twice = with_opt(valid, 1232, 0, 0, &[]);
    let option_too_long = with_opt(query(WEB, A), 1232, 0, 0, &[0, 10, 0, 8, 1]);
    for message in [in_answer_section, with_owner, twice, option_too_long] {
        let response = respond_to(&message, ONE);
        assert_eq!((response.response_code, response.queries.len()), (FormErr, 1), "{message:?}");
        assert!(response.edns.is_some(), "{message:?}");
    }
}

#[test]
fn a_malformed_query_gets_formerr() {
    let valid = query(WEB, A);
    let mut two_questions = [&valid, &valid[12..]].concat();
    two_questions[5] = 2;
    let mut huge_counts = valid.clone();
    huge_counts[6..12].fill(0xff);
    let pointer_loop = [&valid[..12], &[0xc0, 12, 0, 1, 0, 1]].concat();
    let name_too_long = query(&["x".repeat(63).as_str(); 4].join("."), A);
    let too_long = with_opt(valid.clone(), 1232, 0, 0, &[0; 4096]);
    let no_question = vec![0; 12];
    let cut_short = (12..valid.len()).map(|length| valid[..length].to_vec());
    let cases = [two_questions, huge_counts, pointer_loop, name_too_long, too_long, no_question];
    for message in cases.into_iter().chain(cut_short).chain([query(WEB, OPT)]) {
        assert_eq!(respond_to(&message, ONE).response_code, FormErr, "{message:?}");
    }
}

#[test]
fn other_opcodes_get_notimp() {
    for opcode in 1..16 {
        let mut message = with_opt(query("kvnode", SOA), 1232, 0, 0, &[]);
        message[2] = opcode << 3;
        let response = respond_to(&message, &[]);
        assert_eq!((response.response_code, u8::from(response.op_code)), (NotImp, opcode));
        assert!(response.answers.is_empty() && response.edns.is_some());
    }
}

#[test]
fn other_zones_other_classes_and_transfers_are_refused() {
    let in_class = |class| {
        let mut message = query(WEB, A);
        *message.last_mut().unwrap() = class;
        message
    };
    let others = [query("example.com", A), query("kvnode.example", A), in_class(3), in_class(77)];
    for message in others.into_iter().chain([query("kvnode", AXFR), query("kvnode", IXFR)]) {
        let response = respond_to(&message, ONE);
        assert_eq!((response.response_code, response.authoritative), (Refused, false), "{message:?}");
        assert_eq!((response.queries.len(), response.all_sections().count()), (1, 0));
    }
    let any_class = respond_to(&in_class(255), ONE);
    assert_eq!((any_class.answers.len(), any_class.authoritative), (1, false));
}

#[test]
fn responses_and_fragments_are_not_answered() {
    let mut message = query(WEB, A);
    assert!(Query::parse(&message[..11]).is_none());
    message[2] |= 0x80;
    assert!(Query::parse(&message).is_none());
    assert!(Query::parse(&message[..13]).is_none());
}

#[test]
fn tc_is_set_only_when_the_answer_section_does_not_fit() {
    for (payload_bytes, limit) in [(None, 512), (Some(0), 512), (Some(703), 703), (Some(4096), 1232)] {
        for (record_type, record_bytes) in [(A, 16), (SRV, 40)] {
            let mut message = query(WEB, record_type);
            if let Some(payload_bytes) = payload_bytes {
                message = with_opt(message, payload_bytes, 0, DO, &[]);
            }
            for count in 1..80 {
                let instances = ipv4_instances(count);
                let bytes = respond(&message, Some(&instances), Transport::Udp);
                let response = Message::from_vec(&bytes).unwrap();
                let fits = message.len() + instances.len() * record_bytes <= limit;
                let case = format!("{count} {record_type} records in {limit} bytes");
                assert!(bytes.len() <= limit, "{case}");
                assert_eq!(response.truncation, !fits, "{case}");
                assert_eq!(response.answers.len() == instances.len(), fits, "{case}");
                assert!(!response.answers.is_empty(), "{case}");
                assert_eq!(response.edns.is_some(), payload_bytes.is_some(), "{case}");
            }
        }
    }
}

#[test]
fn the_largest_rrset_fits_a_tcp_message() {
    let instances: Vec<SocketAddr> = (0..600).map(|n| (std::net::Ipv6Addr::from(n), 80).into()).collect();
    let respond = |apex: &str| {
        let message =
            with_opt(query(&format!("_{}._tcp.service.{apex}", "x".repeat(62)), SRV), 512, 0, 0, &[]);
        let response =
            Message::from_vec(&respond_in(&zone(apex), &message, Some(&instances), Transport::Tcp)).unwrap();
        (response.answers.len(), response.truncation)
    };
    assert_eq!(respond("kvnode"), (RECORDS_MAX, false));
    let (records, is_truncated) = respond(&"z".repeat(NAME_BYTES_MAX));
    assert!(is_truncated && records > 300, "the longest zone leaves space for {records} records");
}

/// `db` has a warning and a critical instance, `mail` has only a host name, and `gone` only a report that has
/// outlived its entry.
fn registry() -> Registry {
    let mut registry = Registry::new(1, 1 << 20);
    for (key, json) in [
        ("service/n/a", r#"{"name":"DB","agent_address":"10.2.1.1","tags":["primary"]}"#),
        ("check/n/a", r#"{"service_id":"a","status":"warning"}"#),
        ("service/n/b", r#"{"name":"db","address":"10.2.1.2","tags":["replica"]}"#),
        ("check/n/b", r#"{"service_id":"b","status":"critical"}"#),
        ("service/n/c", r#"{"name":"mail","address":"mx.example","port":25}"#),
        ("service/n/d", r#"{"name":"orders","address":"db.service.kvnode"}"#),
        ("service/n/e", r#"{"name":"ping","address":"pong.service.kvnode"}"#),
        ("service/n/f", r#"{"name":"pong","address":"PING.service.kvnode."}"#),
        ("service/n/g", r#"{"name":"lost","address":"gone.service.kvnode"}"#),
        ("service/n/h", r#"{"name":"api","address":"h.example","weights":[94,2]}"#),
        ("service/n/i", r#"{"name":"api","address":"10.2.1.1","weights":[94,5]}"#),
        ("check/n/i", r#"{"service_id":"i","status":"warning"}"#),
        ("service/n/j", r#"{"name":"api","address":"j.example"}"#),
        ("node/Db.East/", r#"{"address":"10.2.1.5"}"#),
        ("check/Db.East/disk", r#"{"status":"critical"}"#),
        ("node/alias/", r#"{"address":"n.node.kvnode"}"#),
        ("node/nowhere/", "{}"),
        ("report/gone/10.2.1.9:80", r#"{"checks":[{"status":"passing"}]}"#),
    ] {
        registry.apply([&item(&format!("catalog/{key}"), Value::string(json))]);
    }
    registry
}

fn item(key: &str, value: Value) -> CollectionItem {
    let (key, value) = (Key::new(key.as_bytes()), Some(value));
    CollectionItem { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: LeaseId::NONE }
}

#[test]
fn critical_instances_are_left_out_and_a_host_name_is_an_alias() {
    for (name, record_type, code, records) in [
        ("db", RecordType::A, ResponseCode::NoError, &["10.2.1.1"][..]),
        ("primary.db", RecordType::A, ResponseCode::NoError, &["10.2.1.1"]),
        ("replica.db", RecordType::A, ResponseCode::NXDomain, &[]),
        ("gone", RecordType::A, ResponseCode::NXDomain, &[]),
        ("mail", RecordType::A, ResponseCode::NoError, &["mx.example."]),
        ("mail", RecordType::SRV, ResponseCode::NoError, &["0 0 25 mx.example."]),
    ] {
        let found = resolve(&zone("kvnode"), &format!("{name}.service.kvnode"), record_type, 0);
        assert!(found.0 == code && found.1 == records, "{name}: {found:?}");
    }
}

#[test]
fn an_alias_within_the_zone_is_followed_but_not_in_circles() {
    for (name, record_type, code, records) in [
        ("orders", A, NoError, &["db.service.kvnode.", "10.2.1.1"][..]),
        ("orders", AAAA, NoError, &["db.service.kvnode."]),
        ("orders", RecordType::CNAME, NoError, &["db.service.kvnode."]),
        ("ping", A, NoError, &["pong.service.kvnode.", "PING.service.kvnode."]),
        ("lost", A, NXDomain, &["gone.service.kvnode."]),
    ] {
        let found = resolve(&zone("kvnode"), &format!("{name}.service.kvnode"), record_type, 0);
        assert!(found.0 == code && found.1 == records, "{name}: {found:?}");
    }
}

#[test]
fn a_node_has_its_address_whatever_its_health_and_a_stale_catalog_denies_none() {
    for (name, record_type, code, records) in [
        ("dB.east.node", A, NoError, &["10.2.1.5"][..]),
        ("db.east.node.dc1", ANY, NoError, &["10.2.1.5"]),
        ("db.east.node", AAAA, NoError, &[]),
        ("db.east.node", SRV, NoError, &[]),
        ("alias.node", A, NoError, &["n.node.kvnode.", "10.2.1.1"]),
        ("east.node", A, NoError, &[]),
        ("node", A, NoError, &[]),
        ("ast.node", A, NXDomain, &[]),
        ("db.node", A, NXDomain, &[]),
        ("nowhere.node", A, NXDomain, &[]),
    ] {
        for (age_s, code) in [(0, code), (60, if code == NXDomain { ServFail } else { code })] {
            let found = resolve(&zone("kvnode"), &format!("{name}.kvnode"), record_type, age_s);
            assert!(found.0 == code && found.1 == records, "{name}: {found:?}");
        }
    }
}

#[test]
fn an_srv_record_has_the_weight_for_the_state_of_its_instance() {
    let (_, records) = resolve(&zone("kvnode"), "api.service.kvnode", SRV, 0);
    assert_eq!(records, ["0 5 0 0a020101.addr.kvnode.", "0 94 0 h.example.", "0 1 0 j.example."]);
}

/// The code and the answer records for a name, from a catalog of this age.
fn resolve(zone: &Zone, name: &str, record_type: RecordType, age_s: u64) -> (ResponseCode, Vec<String>) {
    let mut table = ServiceTable::new(1, 1 << 20);
    for (key, tags) in [("web/10.2.1.7:80", &["Blue", "v1.2"][..]), ("web/10.2.1.8:80", &[])] {
        let details = Details { tags: tags.iter().map(ToString::to_string).collect(), ..Details::default() };
        table.apply(&item(key, details.to_value()));
    }
    let view = View { entries: table.into(), registry: registry().into(), age: Duration::from_secs(age_s) };
    let query = Query::parse(&query(name, record_type)).unwrap();
    let answer = zone.answer(&query, [10, 2, 1, 3].into(), |subject| look_up(&view, subject));
    (answer.code, data(&answer.records))
}

#[test]
fn tags_select_instances_and_a_stale_catalog_denies_no_service() {
    let cases: [(&str, RecordType, ResponseCode, &[&str]); 10] = [
        (WEB, A, NoError, &["10.2.1.7", "10.2.1.8"]),
        (WEB, AAAA, NoError, &[]),
        ("bLUE.web.service.kvnode", A, NoError, &["10.2.1.7"]),
        ("v1.2.web.service.kvnode", A, NoError, &["10.2.1.7"]),
        ("2.web.service.kvnode", A, NoError, &[]),
        ("_web._blue.service.kvnode", SRV, NoError, &["0 1 80 0a020107.addr.kvnode."]),
        ("_blue.service.kvnode", A, NoError, &[]),
        ("green.web.service.kvnode", A, NXDomain, &[]),
        ("_web._green.service.kvnode", SRV, NXDomain, &[]),
        ("cache.service.kvnode", A, NXDomain, &[]),
    ];
    for (name, record_type, code, records) in cases {
        let stale_code = if code == NXDomain { ServFail } else { code };
        for (age_s, code) in [(0, code), (60, stale_code)] {
            let got = resolve(&zone("kvnode"), name, record_type, age_s);
            assert!(got.0 == code && got.1 == records, "{name} {record_type} after {age_s} s: {got:?}");
        }
    }
}

#[test]
fn the_zone_can_be_renamed_and_names_may_have_the_datacenter() {
    for apex in ["consul", "sd.example.internal"] {
        let resolve =
            |name: &str, record_type| resolve(&zone(apex), &format!("{name}{apex}"), record_type, 0);
        assert_eq!(resolve("blue.web.service.", SRV).1, [format!("0 0 80 0a020107.addr.{apex}.")]);
        assert_eq!(resolve("blue.web.service.DC1.", A).1, ["10.2.1.7"]);
        assert_eq!(resolve("0a020107.addr.dc1.", A).1, ["10.2.1.7"]);
        assert_eq!(resolve("web.service.dc1.dc.", A), resolve("web.service.", A));
        assert_eq!(resolve("", NS).1, [format!("ns.{apex}.")]);
        assert_eq!(
            [resolve("dc1.", SOA), resolve("web.service.dc2.", A)],
            [(NoError, vec![]), (NXDomain, vec![])]
        );
    }
    assert_eq!(resolve(&zone("consul"), WEB, A, 0).0, Refused);
    assert_eq!(resolve(&zone("sd.example.internal"), "example.internal", A, 0).0, Refused);
}

#[test]
fn a_stale_answer_has_an_extended_error() {
    let query = Query::parse(&with_opt(query(WEB, A), 1232, 0, 0, &[])).unwrap();
    let bytes =
        response::encode(&query, Answer { is_stale: true, ..Answer::default() }, Transport::Udp).unwrap();
    assert!(bytes.ends_with(&[0, 6, 0, 15, 0, 2, 0, 3]), "{bytes:?}");
}

proptest! {
    #[test]
    fn any_bytes_get_a_well_formed_response_or_none(bytes: Vec<u8>, changes: [(u8, u8); 3]) {
        super::fuzz(&bytes);
        let mut message = with_opt(query(WEB, ANY), 1232, 0, DO, &[0, 10, 0, 1, 7]);
        for (at, byte) in changes {
            let at = usize::from(at) % message.len();
            message[at] = byte;
            super::fuzz(&message);
        }
    }
}
