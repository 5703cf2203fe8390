//! The operations through JSON-RPC, and through Consul's API, which both Consul and kvnode answer.

use super::rows::{self, Call, MARK, Operation, service, small_value};
use benches::http1::Connection;
use harness::Res;
use serde_json::json;
use std::ops::Range;

/// The most operations in one of Consul's transactions.
const CONSUL_OPERATIONS_MAX: usize = 64;
/// Each key in a response of Consul has this member.
const CONSUL_MARK: &str = r#""Key":"#;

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
    let body = serde_json::Value::from_iter(operations).to_string();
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
        ("req_list", serde_json::Value::from_iter(requests).to_string())
    };
    let body = format!(r#"{{"jsonrpc":"2.0","method":"{method}","params":[{params}],"id":0}}"#);
    let response = connection.request("POST /api/tx.yaws", "", &body).await?;
    if !response.contains(r#""status":"ok""#) || response.contains(r#""status":"fail""#) {
        return Err(response.to_owned());
    }
    Ok(if is_read { response.matches(MARK).count() } else { call.items })
}
