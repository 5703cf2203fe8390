//! The operations through the native API's JSON, through JSON-RPC, and through Consul's API, which both
//! Consul and kvnode answer.

use super::rows::{self, CHANGED, Call, HAS_NAME, MARK, Operation, service, small_value};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use benches::http1::Connection;
use harness::Res;
use serde_json::{Value as Json, json};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

/// The most operations in one of Consul's transactions.
const CONSUL_OPERATIONS_MAX: usize = 64;
/// Each key in a response of Consul has this member.
const CONSUL_MARK: &str = r#""Key":"#;
const WATCH_TIMEOUT: Duration = Duration::from_secs(30);

async fn consul_transaction(
    connection: &mut Connection,
    verb: &str,
    prefix: &str,
    numbers: Range<usize>,
) -> Res<usize> {
    // 111 bytes in base64.
    let value = (verb == "set").then(|| "dnZ2".repeat(37));
    let operations =
        numbers.map(|n| json!({ "KV": { "Verb": verb, "Key": rows::key(prefix, n), "Value": value } }));
    let body = Json::from_iter(operations).to_string();
    Ok(connection.request("PUT /v1/txn", "", &body).await?.matches(CONSUL_MARK).count())
}

pub(super) async fn fill(connection: &mut Connection, prefix: &str, keys: usize) -> Res<()> {
    for first in (0..keys).step_by(CONSUL_OPERATIONS_MAX) {
        consul_transaction(connection, "set", prefix, first..keys.min(first + CONSUL_OPERATIONS_MAX)).await?;
    }
    Ok(())
}

/// Registers a small and a large service. Each instance has a machine and a check of its own.
pub(super) async fn register_services(connection: &mut Connection) -> Res<()> {
    for (instances, n) in
        [2, 200].into_iter().flat_map(|instances| (0..instances).map(move |n| (instances, n)))
    {
        let name = service(instances);
        let entry = json!({
            "Node": format!("{name}-{n}"),
            "Address": format!("10.0.{instances}.{}", n + 1),
            "Service": { "Service": name, "Port": 80, "Tags": ["a", "b"] },
            "Check": { "Name": "alive", "Status": "passing", "ServiceID": name },
        });
        connection.request("PUT /v1/catalog/register", "", &entry.to_string()).await?;
    }
    Ok(())
}

pub(super) async fn call_consul(connection: &mut Connection, call: &Call, key: &str) -> Res<usize> {
    let (target, body, expected) = if call.operation == Operation::Get {
        (format!("GET /v1/kv/{key}"), "", CONSUL_MARK.to_owned())
    } else if call.operation == Operation::Put {
        (format!("PUT /v1/kv/{key}"), call.text.as_str(), "true".to_owned())
    } else if let Operation::Catalog(_) = call.operation {
        (format!("GET /v1/{key}"), "", service(call.items))
    } else if call.operation == Operation::List {
        return Ok(connection
            .request(&format!("GET /v1/kv/{key}?recurse"), "", "")
            .await?
            .matches(CONSUL_MARK)
            .count());
    } else {
        let verb = if call.operation == Operation::ReadMany { "get" } else { "set" };
        return consul_transaction(connection, verb, key, 0..call.items).await;
    };
    Ok(if connection.request(&target, "", body).await?.contains(&expected) { call.items } else { 0 })
}

async fn post<'a>(connection: &'a mut Connection, method: &str, request: &Json) -> Res<&'a str> {
    connection.request(&format!("POST /kvnode/v1/{method}"), "", &request.to_string()).await
}

/// The text of a member of a response.
fn member<'a>(response: &'a str, name: &str) -> Option<&'a str> {
    response.split_once(&format!(r#""{name}":""#))?.1.split('"').next()
}

async fn read_pages(connection: &mut Connection, call: &Call, prefix: &str) -> Res<usize> {
    let ([after, before], mut handled) = (call.bounds(), 0);
    let options = [
        (Operation::ListReversed, json!({ "reverse": true })),
        (Operation::ListBetween, json!({ "after": after, "before": before })),
        (Operation::Folders, json!({ "delimiter": "/" })),
        (Operation::Usage, json!({ "delimiter": "/", "usage": true })),
        (Operation::CountMatches, json!({ "filter": { "expression": HAS_NAME }, "shows": "SHOWS_COUNT" })),
        (Operation::OrderBy, json!({ "order_by": "n", "limit": call.items })),
    ];
    let (_, mut request) =
        options.into_iter().find(|(operation, _)| *operation == call.operation).ok_or("it is no listing")?;
    request["prefix"] = prefix.into();
    loop {
        let page = post(connection, "documents/page", &request).await?;
        let count: usize = member(page, "count").and_then(|count| count.parse().ok()).unwrap_or(0);
        handled += count + page.matches(MARK).count();
        match member(page, "next_page") {
            Some(token) if !token.is_empty() && handled < call.items => request["page"] = token.into(),
            Some(_) | None => return Ok(handled),
        }
    }
}

pub(super) async fn call_json(connection: &mut Connection, call: &Call, key: &str) -> Res<usize> {
    let is_done = if call.operation == Operation::GetBytes {
        connection.request(&format!("GET /kvnode/v1/values/{key}"), "", "").await?.ends_with(&call.text)
    } else if call.operation == Operation::PutBytes {
        connection.request(&format!("PUT /kvnode/v1/values/{key}"), "", &call.text).await.map(|_| true)?
    } else if call.operation == Operation::Ttl {
        let request = json!({ "key": key, "omit_value": true });
        member(post(connection, "kv/describe", &request).await?, "ttl_milliseconds").is_some()
    } else if matches!(call.operation, Operation::CheckedCommit | Operation::Increment) {
        let mut operations = Vec::new();
        for (n, key) in (0..call.items).map(|n| (n, rows::key(key, n))) {
            if call.operation == Operation::Increment {
                operations.push(json!({ "add_on_number": { "key": key, "by": 1 } }));
            } else {
                // Checks precede the other operations.
                operations.insert(n, json!({ "check": { "key": key, "version": 0 } }));
                operations.push(json!({ "put": { "key": key, "value": small_value(n) } }));
            }
        }
        let id = STANDARD.encode(rand::random::<[u8; 16]>());
        let request = json!({ "operations": operations, "commit": true, "commit_id": id });
        post(connection, "transactions/execute", &request).await?.contains(r#""committed":true"#)
    } else {
        return read_pages(connection, call, key).await;
    };
    Ok(usize::from(is_done) * call.items)
}

/// It blocks.
pub(super) fn watch_whole(server: SocketAddr, call: &Call, position: &str) -> Res<usize> {
    let request =
        json!({ "prefix": CHANGED, "whole_transactions": true, "positions": [position] }).to_string();
    let mut response =
        harness::http::open(server, "/kvnode/v1/documents/watch_changes", Some(&request), WATCH_TIMEOUT)?;
    // A position may have the mark by chance, but not behind a quote.
    let (mark, mut text) = (format!("\"{MARK}"), String::new());
    while text.matches(&mark).count() < call.items {
        let chunk = response.next_chunk()?.ok_or_else(|| format!("the watch has ended: {text}"))?;
        text += &String::from_utf8_lossy(&chunk);
    }
    Ok(text.matches(&mark).count())
}

pub(super) async fn call_json_rpc(connection: &mut Connection, call: &Call, key: &str) -> Res<usize> {
    let is_read = matches!(call.operation, Operation::Get | Operation::ReadMany);
    let request = |n| match is_read {
        true => json!({ "read": rows::key(key, n) }),
        false => json!({ "write": { rows::key(key, n): { "type": "as_is", "value": small_value(n) } } }),
    };
    let (method, params) = if call.operation == Operation::Get {
        ("read", format!(r#""{key}""#))
    } else if call.operation == Operation::Put {
        ("write", format!(r#""{key}",{{"type":"as_is","value":{}}}"#, call.text))
    } else {
        let requests = (0..call.items).map(request).chain([json!({ "commit": "" })]);
        ("req_list", Json::from_iter(requests).to_string())
    };
    let body = format!(r#"{{"jsonrpc":"2.0","method":"{method}","params":[{params}],"id":0}}"#);
    let response = connection.request("POST /api/tx.yaws", "", &body).await?;
    if !response.contains(r#""status":"ok""#) || response.contains(r#""status":"fail""#) {
        return Err(response.to_owned());
    }
    Ok(if is_read { response.matches(MARK).count() } else { call.items })
}
