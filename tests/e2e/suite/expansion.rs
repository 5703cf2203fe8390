//! Requests and values that are small on the wire and huge when decoded, sent to every interface of a node
//! with little memory.

use crate::memory::{CONTAINER_KIB, LIMIT, peak_kib};
use harness::grpc::Grpc;
use harness::poll::ensure;
use harness::process::Node;
use harness::{Res, Ring};
use proto::v1::Value;
use proto::v1::value::Kind;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const GRPC: &str = "application/grpc";
const JSON: &str = "application/json";
const TOO_MANY_OPERATIONS: &str = "KV-REQ-002";
const TOO_MANY_ETCD_OPERATIONS: &str = "too many operations in txn request";
const NO_MEMORY_FOR_REQUEST: &str = "KV-REQ-007";
const NO_MEMORY_FOR_ANSWER: &str = "not enough memory for the response";
/// Objects in the stored list: as a tree they take twice the node's memory.
const OBJECTS: usize = 600_000;
/// Objects in a list that is short enough to be part of an error.
const CONFLICT_OBJECTS: usize = 200;
/// A `kvnode.v1.Value` that is null.
const NULL: [u8; 2] = [7 << 3, 0];

/// A length-delimited protobuf field.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &varint(content.len()), content].concat()
}

fn varint(number: usize) -> Vec<u8> {
    let low = number.to_le_bytes()[0] & 0x7f;
    if number < 0x80 { vec![low] } else { [vec![low | 0x80], varint(number >> 7)].concat() }
}

/// `content` inside fields with these numbers, the outermost first.
fn nested(numbers: &[u8], content: &[u8]) -> Vec<u8> {
    numbers.iter().rev().fold(content.to_vec(), |inner, number| field(*number, &inner))
}

/// A list of [`OBJECTS`] times `{"":null}`, as values are stored.
fn stored_list() -> Vec<u8> {
    [&[7][..], &[4, 8, 0, 1, 0].repeat(OBJECTS)].concat()
}

/// An HTTP/1.1 request. A gRPC message gets its prefix.
fn request(node: &Node, path: &str, kind: &str, connection: &str, body: &[u8]) -> Res<Vec<u8>> {
    let length = u32::try_from(body.len()).map_err(|e| e.to_string())?;
    let prefix = if kind == GRPC { [&[0][..], &length.to_be_bytes()].concat() } else { Vec::new() };
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: {}\r\nConnection: {connection}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
        node.client_addr(),
        prefix.len() + body.len()
    );
    Ok([head.as_bytes(), &prefix, body].concat())
}

fn connect(node: &Node) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(node.client_addr())?;
    stream.set_read_timeout(Some(Duration::from_mins(2)))?;
    Ok(stream)
}

/// Posts a request and checks that the answer, headers included, contains `expected` and that the node stayed
/// within its bound.
fn post(node: &Node, path: &str, kind: &str, body: &[u8], expected: &str) -> Res<()> {
    let fail = |e: std::io::Error| format!("{path}: {e}");
    let mut stream = connect(node).map_err(fail)?;
    stream.write_all(&request(node, path, kind, "close", body)?).map_err(fail)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).map_err(fail)?;
    let answer = String::from_utf8_lossy(&answer).replace("%20", " ");
    within_bound(node, path)?;
    ensure(answer.contains(expected), || format!("{path} does not answer {expected:?}: {answer:.600}"))
}

fn within_bound(node: &Node, after: &str) -> Res<()> {
    let peak = peak_kib(node)?;
    ensure(peak <= CONTAINER_KIB, || format!("{after}: the node took {peak} KiB, more than {CONTAINER_KIB}"))
}

fn small_node() -> Res<Node> {
    Ring::processes(1)
        .env(&[("KVNODE_MAX_MEMORY", LIMIT), ("KVNODE_JSONRPC_BYTES_MAX", "16MiB")])
        .start_node()
}

/// A request over a count limit gets that limit's error, and any other that does not fit into memory is
/// refused for that.
pub(crate) fn requests() -> Res<()> {
    let node = small_node()?;
    let empty = |number, count| field(number, b"").repeat(count);
    let log = [&[2][..], &varint(3_000_000), &[0, 2, 0, 0].repeat(3_000_000)].concat();
    let objects = field(1, &nested(&[9, 1, 2], &NULL)).repeat(500_000);
    for (path, message, expected) in [
        ("/kvnode.v1.Kv/Batch", empty(1, 4_000_000), TOO_MANY_OPERATIONS),
        ("/kvnode.v1.Kv/Combine", empty(1, 4_000_000), TOO_MANY_OPERATIONS),
        ("/kvnode.v1.Transactions/Execute", empty(2, 4_000_000), TOO_MANY_OPERATIONS),
        ("/kvnode.v1.Transactions/Execute", field(1, &log), "too many keys"),
        ("/kvnode.v1.Collections/Edit", nested(&[3, 4], &empty(4, 4_000_000)), TOO_MANY_OPERATIONS),
        ("/kvnode.v1.Kv/AddDelOnList", field(3, &NULL).repeat(2_000_000), TOO_MANY_OPERATIONS),
        ("/kvnode.v1.Kv/Put", nested(&[2, 8], &objects), NO_MEMORY_FOR_REQUEST),
        ("/kvnode.v1.Collections/PutFor", nested(&[1, 2, 8], &objects), NO_MEMORY_FOR_REQUEST),
        ("/etcdserverpb.KV/Txn", empty(2, 1_000_000), TOO_MANY_ETCD_OPERATIONS),
        ("/etcdserverpb.KV/Txn", nested(&[2, 4], &empty(1, 1_000_000)), TOO_MANY_ETCD_OPERATIONS),
        ("/etcdserverpb.Cluster/MemberAdd", empty(1, 2_000_000), NO_MEMORY_FOR_REQUEST),
    ] {
        post(&node, path, GRPC, &message, expected)?;
    }
    // The node did nothing, but the commit's first attempt may have.
    let retried = [nested(&[2, 2, 2, 8], &objects), vec![6 << 3, 1]].concat();
    post(&node, "/kvnode.v1.Transactions/Execute", GRPC, &retried, "KV-OP-002")?;

    let list = |element: &str| format!("[{}{element}]", format!("{element},").repeat(420_000));
    let (objects, escaped) = (list(r#"{"":0}"#), list(r#"{\"\":0}"#));
    for (path, body, expected) in [
        ("/v3/kv/txn", format!(r#"{{"success":{objects}}}"#), TOO_MANY_ETCD_OPERATIONS),
        ("/v3/kv/put", format!(r#"{{"unknown":{objects}}}"#), NO_MEMORY_FOR_REQUEST),
        ("/api/tx.yaws", objects.clone(), "the limit is 1000"),
        ("/api/tx.yaws", format!(r#"{{"id":0,"method":"nop","params":[{objects}]}}"#), NO_MEMORY_FOR_REQUEST),
        ("/ui/api/transact", format!(r#"{{"operations":{objects}}}"#), "the limit is 100"),
        ("/ui/api/get", objects.clone(), NO_MEMORY_FOR_REQUEST),
        (
            "/ui/api/put",
            format!(r#"{{"key":"k","value":{{"type":"json","text":"{escaped}"}}}}"#),
            NO_MEMORY_FOR_REQUEST,
        ),
    ] {
        post(&node, path, JSON, body.as_bytes(), expected)?;
    }
    let numbers = [field(1, b"numbers"), nested(&[2, 8], &field(1, &[3 << 3, 2]).repeat(300_000))].concat();
    post(&node, "/kvnode.v1.Kv/Put", GRPC, &numbers, "200 OK")?;
    let read = Grpc::new(&node.endpoint())?.value("numbers")?;
    let is_complete = matches!(read, Some(Kind::ListValue(list)) if list.values.len() == 300_000);
    ensure(is_complete, || "a large list that fits was not stored".to_owned())
}

/// A stored list is read through every interface without a tree of it, or the read is refused.
pub(crate) fn stored_values() -> Res<()> {
    let node = small_node()?;
    let client = Grpc::new(&node.endpoint())?;
    let list = Value { kind: Some(Kind::EncodedValue(stored_list().into())) };
    client.put_value("k", list).map_err(|status| status.message().to_owned())?;
    let (key, value) = (field(1, b"k"), field(10, &stored_list()));
    let item = [field(1, b"etcd"), nested(&[3, 1], &[key.clone(), field(2, &value)].concat())].concat();
    let all_keys = field(2, &field(2, b""));
    for (path, message, expected) in [
        ("/kvnode.v1.Collections/Edit", item, "200 OK"),
        ("/kvnode.v1.Collections/Range", [field(1, b"etcd"), all_keys].concat(), NO_MEMORY_FOR_ANSWER),
        ("/kvnode.v1.Kv/Batch", nested(&[1, 1], &key), NO_MEMORY_FOR_ANSWER),
        ("/kvnode.v1.Transactions/Execute", nested(&[2, 1], &key), NO_MEMORY_FOR_ANSWER),
        ("/kvnode.v1.Kv/AddOnNumber", [field(1, b"n"), field(2, &value)].concat(), "found list"),
        ("/kvnode.v1.Kv/Put", [field(1, b"outer"), nested(&[2, 8, 1], &value)].concat(), "200 OK"),
        ("/etcdserverpb.KV/Range", key.clone(), r#"[{"":null},{"":null},"#),
    ] {
        post(&node, path, GRPC, &message, expected)?;
    }
    let read = r#"{"id":0,"method":"req_list","params":[[{"read":"k"}]]}"#;
    post(&node, "/api/tx.yaws", JSON, read.as_bytes(), r#"{"":null},{"":null}]"#)?;
    post(&node, "/ui/api/get", JSON, br#"{"key":"k"}"#, r#""whole":false"#)?;
    // Each failed condition of a batch is answered with the key's value.
    let short =
        Value { kind: Some(Kind::EncodedValue(stored_list()[..1 + 5 * CONFLICT_OBJECTS].to_vec().into())) };
    client.put_value("short", short).map_err(|status| status.message().to_owned())?;
    let conflict = nested(&[1, 4], &[field(1, b"short"), field(2, &NULL), field(3, &NULL)].concat());
    post(&node, "/kvnode.v1.Kv/Batch", GRPC, &conflict.repeat(1000), NO_MEMORY_FOR_ANSWER)?;
    // A hundred ranges over a thousand short keys are 2 MB of protobuf, and would be a hundred times that as
    // trees.
    let put = |n: usize| {
        nested(&[3, 1], &[field(1, format!("s{n}").as_bytes()), field(2, &field(1, b"v"))].concat())
    };
    let puts = [field(1, b"etcd"), (0..1000).flat_map(put).collect()].concat();
    post(&node, "/kvnode.v1.Collections/Edit", GRPC, &puts, "200 OK")?;
    let ranges = |n| {
        format!(
            r#"{{"success":[{}]}}"#,
            vec![r#"{"request_range":{"key":"cw==","range_end":"dA=="}}"#; n].join(",")
        )
    };
    post(&node, "/v3/kv/txn", JSON, ranges(100).as_bytes(), r#""count":"1000""#)?;
    // A control character takes six bytes as JSON.
    let escaped = Value { kind: Some(Kind::StringValue("\u{1}".repeat(1 << 20))) };
    client.put_value("escaped", escaped).map_err(|status| status.message().to_owned())?;
    let gets = format!(r#"{{"operations":[{}]}}"#, [r#"{"get":{"key":"escaped"}}"#; 30].join(","));
    post(&node, "/kvnode/v1/kv/batch", JSON, gets.as_bytes(), NO_MEMORY_FOR_ANSWER)?;
    let is_complete =
        matches!(client.value("k")?, Some(Kind::ListValue(list)) if list.values.len() == OBJECTS);
    ensure(is_complete, || "Get does not return the list".to_owned())?;
    within_bound(&node, "Get")
}

/// A short request asks for large values many times. Each request goes to a new node, so that its peak is its
/// own.
pub(crate) fn repeated_reads() -> Res<()> {
    const KEYS: usize = 15;
    let call = |method: &str, params: &str| format!(r#"{{"id":0,"method":"{method}","params":[{params}]}}"#);
    let list = |element: &str, count| format!("[{}]", vec![element; count].join(","));
    let reads = |count| list(r#"{"read":"k0"}"#, count);
    let gets = format!(r#"{{"operations":{}}}"#, list(r#"{"do":"get","key":"k0"}"#, 100));
    let complete = r#"\u0001"}}]"#;
    for (path, body, expected) in [
        // These responses are below a batch's limit of 64 MiB, so only the memory budget can end it.
        ("/api/tx.yaws", list(&call("read", r#""k0""#), 10), "this call was not executed"),
        ("/api/tx.yaws", call("req_list", &reads(60)), NO_MEMORY_FOR_ANSWER),
        ("/api/tx.yaws", call("req_list_commit_each", &reads(60)), NO_MEMORY_FOR_ANSWER),
        ("/api/dht_raw.yaws", call("range_read", "0,0"), NO_MEMORY_FOR_ANSWER),
        ("/ui/api/transact", gets, NO_MEMORY_FOR_ANSWER),
        ("/api/tx.yaws", call("req_list", &reads(5)), complete),
        ("/api/tx.yaws", call("req_list_commit_each", &reads(5)), complete),
    ] {
        let node = small_node()?;
        let client = Grpc::new(&node.endpoint())?;
        for n in 0..KEYS {
            // A control character takes six bytes as JSON.
            let escaped = Value { kind: Some(Kind::StringValue("\u{1}".repeat(1 << 20))) };
            client.put_value(&format!("k{n}"), escaped).map_err(|status| status.message().to_owned())?;
        }
        post(&node, path, JSON, body.as_bytes(), expected).map_err(|e| format!("{body:.60}: {e}"))?;
    }
    Ok(())
}

/// The event loop frees what other threads decoded. The allocator must reuse those blocks, or dead values
/// stay resident.
pub(crate) fn refused_values() -> Res<()> {
    const VALUE_BYTES: usize = 8 << 20;
    /// Two copies are alive at a time. The rest is for free blocks that the allocator has not yet returned to
    /// the system.
    const GROWTH_KIB_MAX: u64 = 9 * (8 << 10);
    let node = small_node()?;
    let before = peak_kib(&node)?;
    let missing_version = field(3, &[2 << 3, 7]);
    let put = [field(1, b"k"), nested(&[2, 2], &vec![7; VALUE_BYTES]), missing_version].concat();
    let request = request(&node, "/kvnode.v1.Kv/Put", GRPC, "keep-alive", &put)?;
    // One connection, since setting up others makes enough small allocations to hide the fault.
    let fail = |e: std::io::Error| format!("Put: {e}");
    let mut stream = BufReader::new(connect(&node).map_err(fail)?);
    for _ in 0..80 {
        stream.get_mut().write_all(&request).map_err(fail)?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).map_err(fail)? > 0 {}
        ensure(head.contains("KV-CON-002"), || format!("the condition did not fail: {head}"))?;
    }
    let growth = peak_kib(&node)? - before;
    println!("the peak grew by {growth} KiB");
    ensure(growth <= GROWTH_KIB_MAX, || {
        format!("a node without data grew by {growth} KiB, more than {GROWTH_KIB_MAX}")
    })
}
