//! The resolver against name servers that these tests run on loopback.

use super::*;
use crate::dns::{self, Server};
use hickory_proto::op::{Edns, Message, ResponseCode};
use hickory_proto::rr::{RData, Record};
use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::thread;

/// A response that has the addresses from 10.0.0.1 to 10.0.0.`count`.
fn response(query: &Message, count: u8) -> Message {
    let (mut response, question) = (query.clone().into_response(), &query.queries[0]);
    response.metadata.recursion_available = true;
    for last in (1..=count).filter(|_| question.query_type == RecordType::A) {
        response.add_answer(Record::from_rdata(
            question.name.clone(),
            1,
            RData::A(Ipv4Addr::new(10, 0, 0, last).into()),
        ));
    }
    response
}

/// A resolver whose server sends the datagrams of `answer`, and has 100 addresses for any name over TCP.
fn resolver(settings: &str, mut answer: impl FnMut(&Message) -> Vec<Message> + Send + 'static) -> Resolver {
    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = tcp.local_addr().unwrap();
    let udp = UdpSocket::bind(address).unwrap();
    let mut buffer = [0; 512];
    thread::spawn(move || {
        while let Ok((length, from)) = udp.recv_from(&mut buffer) {
            for message in answer(&Message::from_vec(&buffer[..length]).unwrap()) {
                udp.send_to(&message.to_vec().unwrap(), from).unwrap();
            }
        }
    });
    thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            thread::spawn(move || {
                let mut length = [0; 2];
                while stream.read_exact(&mut length).is_ok() {
                    let query = &mut buffer[..usize::from(u16::from_be_bytes(length))];
                    stream.read_exact(query).unwrap();
                    let bytes = response(&Message::from_vec(query).unwrap(), 100).to_vec().unwrap();
                    stream.write_all(&dns::framed(&bytes).unwrap()).unwrap();
                }
            });
        }
    });
    Resolver::new(&format!("nameserver 127.0.0.1\n{settings}"), "host", address.port())
}

#[test]
fn addresses_and_names_of_the_hosts_file_need_no_server() {
    for (host, address) in
        [("127.1", "127.0.0.1:1"), ("0", "0.0.0.0:1"), ("::1", "[::1]:1"), ("fe80::3%2", "[fe80::3%2]:1")]
    {
        assert_eq!(literal(host, 1).unwrap().to_string(), address);
    }
    assert_eq!(literal("node.1", 1), None);
    let file = "10.0.0.1 a Ring # b\nwrong ring\nfd00::2\tring\n#10.0.0.3 ring";
    assert_eq!(["RING.", "a", "b", "localhost"].map(|host| in_hosts_file(host, file).len()), [2, 1, 0, 2]);
}

#[test]
fn ndots_decides_whether_the_search_list_comes_first() {
    let resolver = Resolver::new("unknown line\nsearch x y.\noptions unknown ndots:2", "host.z", DNS_PORT);
    assert_eq!(resolver.candidates("a.b"), ["a.b.x.", "a.b.y.", "a.b."]);
    assert_eq!(resolver.candidates("a.b.c"), ["a.b.c.", "a.b.c.x.", "a.b.c.y."]);
    assert_eq!(resolver.candidates("a."), ["a."]);
    assert_eq!(Resolver::new("", "host.z", DNS_PORT).candidates("a"), ["a.z.", "a."]);
}

#[test]
fn the_search_passes_over_missing_names_and_failing_domains() {
    let resolver = resolver("search missing failing good", |query| {
        let (count, code) = match query.queries[0].name.to_ascii().as_str() {
            "tasks.my_node.good." => (3, ResponseCode::NoError),
            "tasks.my_node.failing." => (0, ResponseCode::ServFail),
            _ => (0, ResponseCode::NXDomain),
        };
        let mut response = response(query, count);
        response.metadata.response_code = code;
        vec![response]
    });
    assert_eq!(resolver.search("tasks.my_node").unwrap().len(), 3);
    assert_eq!(resolver.search("other").unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn a_truncated_response_is_fetched_over_tcp() {
    assert_eq!(resolver("", |query| vec![response(query, 1).truncate()]).search("a").unwrap().len(), 100);
}

#[test]
fn the_option_use_vc_sends_no_datagram() {
    let resolver = resolver("options use-vc", |query| vec![response(query, 1)]);
    assert_eq!(resolver.search("a").unwrap().len(), 100);
}

#[test]
fn a_query_has_edns_only_with_the_option_edns0() {
    let answer = |query: &Message| vec![response(query, 1 + u8::from(query.edns.is_some()))];
    let found = ["", "options edns0"].map(|settings| resolver(settings, answer).search("a").unwrap().len());
    assert_eq!(found, [1, 2]);
}

#[test]
fn a_slow_first_server_outranks_a_second_that_denies_the_name() {
    let mut first = resolver("", |query| {
        thread::sleep(Duration::from_millis(20));
        vec![response(query, 1)]
    });
    let second = resolver("", |query| {
        let mut response = response(query, 0);
        response.metadata.response_code = ResponseCode::NXDomain;
        vec![response]
    });
    first.servers.extend(second.servers);
    assert_eq!(first.search("a").unwrap().len(), 1);
}

#[test]
fn responses_to_other_queries_are_ignored() {
    let resolver = resolver("", |query| {
        let (mut other_id, mut other_name) = (response(query, 2), response(query, 3));
        other_id.metadata.id ^= 1;
        other_name.queries[0].name = Name::root();
        vec![other_id, other_name, query.clone(), response(query, 1)]
    });
    assert_eq!(resolver.search("a").unwrap().len(), 1);
}

#[test]
fn a_lost_query_is_repeated_and_one_address_family_suffices() {
    let mut received = 0;
    let resolver = resolver("options timeout:1", move |query| {
        let is_ipv4 = query.queries[0].query_type == RecordType::A;
        received += u8::from(is_ipv4);
        Vec::from_iter((is_ipv4 && received == 2).then(|| response(query, 1)))
    });
    assert_eq!(resolver.search("a").unwrap().len(), 1);
}

#[test]
fn the_next_server_replaces_a_silent_one() {
    let mut silent = resolver("options timeout:1 attempts:1", |_| Vec::new());
    assert_eq!(silent.search("a").unwrap_err().kind(), io::ErrorKind::TimedOut);
    silent.servers.extend(resolver("", |query| vec![response(query, 1)]).servers);
    assert_eq!(silent.search("a").unwrap().len(), 1);
}

/// A resolver whose server has one address for `a.`, two for the names in `good.`, and is silent about all
/// others.
fn partly_silent(settings: &str) -> Resolver {
    resolver(&format!("options timeout:1 attempts:1\n{settings}"), |query| {
        match query.queries[0].name.to_ascii().as_str() {
            "a." => vec![response(query, 1)],
            name => Vec::from_iter(name.ends_with(".good.").then(|| response(query, 2))),
        }
    })
}

#[test]
fn a_silent_domain_ends_the_search_list_but_the_name_itself_is_tried() {
    assert_eq!(partly_silent("search silent good").search("a").unwrap().len(), 1);
}

#[test]
fn the_search_list_follows_a_silent_name() {
    assert_eq!(partly_silent("search good\noptions ndots:0").search("b").unwrap().len(), 2);
}

#[tokio::test]
async fn the_next_server_replaces_one_that_does_not_recurse() {
    let mut first = resolver("", |query| vec![query.clone().into_response()]);
    assert!(first.search("a").unwrap_err().to_string().contains("no recursion"));
    first.servers.extend(resolver("", |query| vec![response(query, 1)]).servers);
    assert_eq!(first.search("a").unwrap().len(), 1);
}

#[tokio::test]
async fn a_server_that_rejects_edns_is_asked_without_it() {
    let old = resolver("", |query| match query.edns {
        Some(_) => vec![Message::error_msg(query.id, query.op_code, ResponseCode::FormErr)],
        None => vec![response(query, 1)],
    });
    let mut query = dns::query(Name::root(), RecordType::A);
    query.edns = Some(Edns::new());
    let asked = Server { address: old.servers[0] }.ask(query, |_| Ok(()));
    let response = tokio::time::timeout(Duration::from_secs(30), asked).await.unwrap().unwrap();
    assert_eq!(Message::from_vec(&response).unwrap().answers.len(), 1);
}
