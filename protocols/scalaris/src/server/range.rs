//! Scalaris's `range_read`: lists the replicas' contents between two positions, across all processes. A
//! *position* is a number in Scalaris's circular key space, in which each replica of a key has its own.
//!
//! Each process reports its own nodes (`range_read_here`, a kvnode extension), and the process that received
//! the call merges the results. It works below the replication layer: a key is listed once per replica.

use super::Server;
use crate::api::process::{ReplicaEntry, ReplicaListing, members_alive, other_processes};
use crate::call::Page;
use crate::envelope::Error;
use crate::error::{refused, unrepresentable_error};
use crate::json::{Json, parse};
use crate::value::{json_bytes, typed_of_value, value_of_typed};
use auth::Caller;
use core::time::Duration;
use errors::Diagnostic;
use http::StatusCode;
use http::header::{AUTHORIZATION, CONNECTION, HOST};
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use messages::api::ScannedKey;
use messages::{Reply, Request};
use ring::Position;
use runtime::handle::{HandleError, NodeHandle};
use runtime::offload;
use service::error::{closed, explain};
use std::net::SocketAddr;
use tokio::time::timeout;

/// How long the other processes may take: [`LOCAL_TIMEOUT`], and the handshakes and the call over a distant
/// link.
const TIMEOUT: Duration = Duration::from_secs(7);
/// How long one process may take to read its own memory.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(4);
/// A result with more entries or bytes is rejected; the client must split the range.
const ENTRIES_MAX: usize = 100_000;
const BYTES_MAX: usize = 32 << 20;

/// The entries so far, and whether every node answered in time.
struct RangeScan {
    entries: Vec<(Position, Json)>,
    /// The approximate size of the values.
    bytes: usize,
    is_complete: bool,
}

impl Server {
    /// Lists the entries from `from` to `to` across the ring, or only in this process. Equal positions mean
    /// the whole ring.
    pub(super) async fn range_read(
        &self,
        from: Position,
        to: Position,
        is_local: bool,
    ) -> Result<Json, Error> {
        let found =
            if is_local { self.scan_local_nodes(from, to).await } else { self.scan_ring(from, to).await };
        found.map(range_result)
    }

    /// Like [`Server::range_read`], with stored values instead of JSON.
    pub(crate) async fn list_replicas(
        &self,
        from: Position,
        to: Position,
    ) -> Result<ReplicaListing, Diagnostic> {
        let mut found = self.scan_ring(from, to).await.map_err(diagnostic)?;
        offload::charge(found.bytes).await;
        found.entries.sort_by_key(|(position, _)| *position);
        let count = found.entries.len();
        let entries: Vec<ReplicaEntry> = found.entries.into_iter().filter_map(replica_entry).collect();
        Ok(ReplicaListing { is_complete: found.is_complete && entries.len() == count, entries })
    }

    async fn scan_ring(&self, from: Position, to: Position) -> Result<RangeScan, Error> {
        let mut found = self.scan_local_nodes(from, to).await?;
        // The members are asked for in the node's own name, because a user who may list all keys need not be
        // permitted to monitor the ring.
        let own_api = self.api.on_behalf_of(Caller::default());
        let members = members_alive(&own_api).await?;
        // A member without a client port cannot be asked.
        found.is_complete &= members.iter().all(|m| m.info.client_addr.is_some());
        let body = format!(r#"{{"jsonrpc":"2.0","method":"range_read_here","params":[{from},{to}],"id":0}}"#);
        let ask = |addr| tokio::spawn(timeout(TIMEOUT, self.forward_to_process(addr, body.clone())));
        let others = other_processes(&members, self.info().client_addr);
        let waiting = Vec::from_iter(others.iter().map(|other| ask(other.client_addr)));
        let reply = own_api.handle().request(Request::Ring).await.map_err(closed)?;
        let Reply::Ring(partitions) = reply else { return Err(explain("", &reply).into()) };
        // A member that is not alive holds replicas that no process will report.
        found.is_complete &= partitions.iter().all(|p| p.members.iter().all(|m| m.1));
        for response in waiting {
            let Ok(Ok(Some(response))) = response.await else {
                found.is_complete = false;
                continue;
            };
            self.hold_results(response.len())?;
            offload::charge(response.len()).await;
            match parse_response(&response) {
                Some(remote) => {
                    let remote = remote?;
                    found.is_complete &= remote.is_complete;
                    found.bytes += remote.bytes;
                    found.entries.extend(remote.entries);
                    check_size(&found)?;
                }
                None => found.is_complete = false,
            }
        }
        Ok(found)
    }

    /// Forwards a request to another process of the ring, as the same caller. Returns the response body, or
    /// `None` if the request fails, its status is not 200, or the body is too long.
    /// If this node uses TLS, the caller's token is never sent in plaintext.
    fn forward_to_process(
        &self,
        client_addr: SocketAddr,
        body: String,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send + use<> {
        let mut request = http::Request::post(Page::DhtRaw.path())
            .header(HOST, client_addr.to_string())
            .header(CONNECTION, "close");
        let secure = self.info().tls().cloned();
        // A caller's certificate or cookie cannot be passed on. This node has authorized the call, and makes
        // it in its own name.
        let own_token = if secure.is_some() { self.info().access.nodes_token() } else { None };
        if let Some(token) = self.api.handle().caller().token().or(own_token.as_deref()) {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        async move {
            let request = request.body(body).ok()?;
            let socket = net::connect_any(&[client_addr]).await.ok()?;
            let stream = match secure {
                Some(secure) => secure.connect(client_addr, socket).await.ok()?,
                None => tls::MaybeTlsStream::Plain(socket),
            };
            let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
            let exchange = async move {
                let response =
                    sender.send_request(request).await.ok().filter(|r| r.status() == StatusCode::OK)?;
                Some(
                    Limited::new(response.into_body(), 4 * BYTES_MAX).collect().await.ok()?.to_bytes().into(),
                )
            };
            // The connection ends when the exchange drops the sender and the response.
            tokio::join!(exchange, connection).0
        }
    }

    async fn scan_local_nodes(&self, from: Position, to: Position) -> Result<RangeScan, Error> {
        // A range that starts after its end wraps around the ring.
        let ranges = match from < to {
            true => vec![(from, to)],
            false if from == to => vec![(0, Position::MAX)],
            false => vec![(from, Position::MAX), (0, to)],
        };
        let mut found = RangeScan { entries: Vec::new(), bytes: 0, is_complete: true };
        let others = self.info().virtual_nodes.iter().flat_map(|nodes| nodes.handles());
        let others = others.map(|other| other.for_call(self.api.account().clone(), other.caller().clone()));
        for node in [vec![self.api.handle().clone()], others.collect()].concat() {
            for (from, to) in &ranges {
                let some = timeout(LOCAL_TIMEOUT, scan(self, &node, *from, *to, &mut found)).await;
                // A timeout leaves the result incomplete, like a node that has stopped, but is no error.
                found.is_complete &= some.unwrap_or(Ok(false))?;
            }
        }
        Ok(found)
    }
}

/// Scans one node page by page. Returns false if the node stopped during the scan.
async fn scan(
    server: &Server,
    node: &NodeHandle,
    from: Position,
    to: Position,
    found: &mut RangeScan,
) -> Result<bool, Error> {
    let mut after = None;
    loop {
        let reply = match node.request(Request::Scan { from, to, after }).await {
            Ok(reply) => reply,
            Err(HandleError::OverBudget(report)) => return Err((*report).into()),
            Err(_) => return Ok(false),
        };
        let Reply::Scanned { keys, has_more } = reply else {
            return Err(explain("", &reply).into());
        };
        after = keys.last().map(|scanned| (scanned.position, scanned.key.clone()));
        for scanned in keys {
            let value_bytes = scanned.value.as_bytes().len();
            found.bytes += value_bytes;
            offload::charge(value_bytes).await;
            server.hold_results(json_bytes(&scanned.value) + scanned.key.as_bytes().len())?;
            found.entries.push((scanned.position, entry(&scanned)?));
        }
        check_size(found)?;
        if !has_more || after.is_none() {
            return Ok(true);
        }
    }
}

fn entry(scanned: &ScannedKey) -> Result<Json, Error> {
    let value = typed_of_value(&scanned.value).map_err(|e| {
        let key = String::from_utf8_lossy(scanned.key.as_bytes());
        let short: String = key.chars().take(80).flat_map(char::escape_debug).collect();
        let more = if key.chars().nth(80).is_some() { "…" } else { "" };
        Error {
            message: format!("the value of key \"{short}{more}\" cannot be shown as JSON"),
            ..unrepresentable_error(e)
        }
    })?;
    Ok(Json::object([
        ("key", Json::integer(scanned.position)),
        ("value", value),
        ("version", Json::integer(scanned.version)),
    ]))
}

fn check_size(found: &RangeScan) -> Result<(), Error> {
    if found.entries.len() <= ENTRIES_MAX && found.bytes <= BYTES_MAX {
        return Ok(());
    }
    Err(refused(
        errors::VALUE_TOO_LONG,
        "the range holds too much data for one response",
        &format!("it is more than {ENTRIES_MAX} entries or {BYTES_MAX} bytes"),
        "read smaller ranges, from one position to the next",
    ))
}

fn range_result(mut found: RangeScan) -> Json {
    found.entries.sort_by_key(|(position, _)| *position);
    let entries = found.entries.into_iter().map(|(_, json)| json).collect();
    Json::object([
        ("status", Json::string(if found.is_complete { "ok" } else { "timeout" })),
        ("value", Json::Array(entries)),
    ])
}

/// Parses another process's response body into entries or its error. Returns `None` if it is malformed.
fn parse_response(body: &[u8]) -> Option<Result<RangeScan, Error>> {
    let mut response = members(parse(str::from_utf8(body).ok()?).ok()?)?;
    if let Some(error) = take(&mut response, "error") {
        return parse_error(error).map(Err);
    }
    let mut result = members(take(&mut response, "result")?)?;
    let is_complete = take(&mut result, "status")? == Json::string("ok");
    let Json::Array(entries) = take(&mut result, "value")? else { return None };
    let positioned = entries.into_iter().map(|e| {
        let Json::Number(position) = e.member("key")? else { return None };
        Some((position.parse().ok()?, e))
    });
    Some(Ok(RangeScan { entries: positioned.collect::<Option<_>>()?, bytes: body.len(), is_complete }))
}

/// Parses another process's error, to pass it on unchanged.
fn parse_error(error: Json) -> Option<Error> {
    let mut error = members(error)?;
    let Json::Number(code) = take(&mut error, "code")? else { return None };
    let Json::String(message) = take(&mut error, "message")? else { return None };
    Some(Error { code: code.parse().ok()?, message, data: take(&mut error, "data") })
}

fn replica_entry((position, json): (Position, Json)) -> Option<ReplicaEntry> {
    // A local entry holds its value as JSON text and not as a tree, so the entry is written and parsed.
    let mut entry = members(parse(&json.write()).ok()?)?;
    let Json::Number(version) = take(&mut entry, "version")? else { return None };
    let value = value_of_typed(&take(&mut entry, "value")?).ok()?;
    Some(ReplicaEntry { position, value, version: version.parse().ok()? })
}

fn diagnostic(error: Error) -> Diagnostic {
    let mut data = error.data.and_then(members).unwrap_or_default();
    let mut text =
        |name| if let Some(Json::String(text)) = take(&mut data, name) { text } else { String::new() };
    let code = errors::lookup(&text("code")).unwrap_or(errors::INTERNAL);
    Diagnostic::new(code, error.message, text("cause"), text("fix"))
}

fn members(json: Json) -> Option<Vec<(String, Json)>> {
    if let Json::Object(members) = json { Some(members) } else { None }
}

fn take(members: &mut Vec<(String, Json)>, name: &str) -> Option<Json> {
    let at = members.iter().position(|(n, _)| n == name)?;
    Some(members.swap_remove(at).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_response(body: &str) -> Option<Result<RangeScan, Error>> {
        super::parse_response(format!("{body}\n").as_bytes())
    }

    #[test]
    fn entries_and_errors_of_another_process_are_passed_on_unchanged() {
        let entry = r#"{"key":7,"value":{"type":"as_is","value":"x"},"version":1}"#;
        let body = format!(r#"{{"result":{{"status":"ok","value":[{entry}]}},"id":0,"jsonrpc":"2.0"}}"#);
        let Some(Ok(found)) = parse_response(&body) else { panic!("{body}") };
        assert!(found.is_complete && found.entries == [(7, parse(entry).expect("JSON"))]);
        let error =
            r#"{"jsonrpc":"2.0","id":0,"error":{"code":-32000,"message":"too much","data":{"cause":"x"}}}"#;
        let Some(Err(error)) = parse_response(error) else { panic!("{error}") };
        assert!(error.code == -32000 && error.message == "too much" && error.data.is_some(), "{error:?}");
        for other in ["", "{}", r#"{"result":{"failure":"unknownreq"},"id":0,"jsonrpc":"2.0"}"#] {
            assert!(parse_response(other).is_none(), "{other}");
        }
    }
}
