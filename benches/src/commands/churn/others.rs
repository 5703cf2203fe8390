//! The rounds that use Consul's API, DNS, Scalaris' protocols and the dashboard. Each opens new connections.

use super::gateway::{Gateway, Step};
use benches::dns_query;
use benches::erlang_rpc::ErlangConnection;
use benches::http1::Connection;
use benches::{json_rpc, key_text};
use harness::http::{self, Response};
use harness::poll::ensure;
use std::time::Duration;

const A_RECORD: u8 = 1;
/// Scalaris' keys have no TTL, so the same ones are overwritten.
const SCALARIS_KEYS: u32 = 50;

async fn call(at: &Gateway, method: &str, path: &str, body: &str) -> Step<Response> {
    let response = http::request(at.addr, method, path, &[], body).await?;
    ensure(response.status == 200, || format!("{method} {path}: {} {}", response.status, response.body))?;
    Ok(response)
}

/// Acquires a key and changes it under a blocking query. The key is deleted when its session is destroyed or
/// expires.
pub(super) async fn consul_session(at: Gateway, round: u32) -> Step<u32> {
    let created = call(&at, "PUT", "/v1/session/create", r#"{"TTL": "10s", "Behavior": "delete"}"#).await?;
    let session = created.body.split('"').nth(3).ok_or("the session has no id")?;
    let key = format!("/v1/kv/leaders/{round}");
    let acquire = format!("{key}?acquire={session}");
    call(&at, "PUT", &acquire, "first").await?;
    let query = format!("{key}?index={}", call(&at, "GET", &key, "").await?.header("x-consul-index"));
    tokio::try_join!(call(&at, "GET", &query, ""), call(&at, "PUT", &acquire, "second"))?;
    if round.is_multiple_of(2) {
        return Ok(5);
    }
    call(&at, "PUT", &format!("/v1/session/destroy/{session}"), "").await?;
    Ok(6)
}

/// Registers a new service, waits until DNS has it, and deregisters it.
pub(super) async fn service(at: Gateway, round: u32) -> Step<u32> {
    let number = u16::try_from(round & 0xffff)?;
    let check = r#"{"TTL": "30s", "DeregisterCriticalServiceAfter": "1m"}"#;
    let service =
        format!(r#"{{"Name": "s{number}", "Address": "{}", "Port": 80, "Check": {check}}}"#, at.addr.ip());
    call(&at, "PUT", "/v1/agent/service/register", &service).await?;
    call(&at, "PUT", &format!("/v1/agent/check/pass/service:s{number}"), "").await?;
    let socket = dns_query::connect((at.addr.ip(), dns_query::PORT).into()).await?;
    while dns_query::count_records(&socket, number, number, A_RECORD).await? != (0, 1) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    call(&at, "GET", &format!("/v1/health/service/s{number}"), "").await?;
    call(&at, "PUT", &format!("/v1/agent/service/deregister/s{number}"), "").await?;
    Ok(5)
}

/// Writes a key over Erlang's protocol, and writes and reads it over JSON-RPC.
pub(super) async fn scalaris(at: Gateway, round: u32) -> Step<u32> {
    let key = key_text(round % SCALARIS_KEYS);
    ErlangConnection::open(at.addr.ip()).await?.write(&key).await?;
    let mut connection = Connection::open(at.addr, None).await?;
    json_rpc::call(&mut connection, &json_rpc::write(&key)).await?;
    json_rpc::call(&mut connection, &json_rpc::read(&key)).await?;
    Ok(3)
}

/// Loads the page, and abandons its stream of events.
pub(super) async fn dashboard(at: Gateway) -> Step<u32> {
    call(&at, "GET", "/", "").await?;
    let status = http::send(at.addr, "GET", "/events", &[], "").await?.status();
    ensure(status == 200, || format!("GET /events: {status}"))?;
    Ok(2)
}
