//! `/v1/session`: creates, renews, destroys and lists the sessions with which clients lock keys. A *node* is
//! here Consul's word for a machine. A session can be *tied* to health checks, and then ends when one fails
//! (`ties`).

pub(crate) mod ties;

use crate::body::{self, Members};
use crate::diagnostics::malformed;
use crate::endpoint::SessionRoute;
use crate::identity::Agent;
use crate::keyspace::Keyspace;
use crate::params::{Params, parse_duration};
use crate::response::{self, Error};
use auth::Scope;
use consul_keys::layout::{self, Behavior, Session, SessionRecord};
use core::ops::RangeInclusive;
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use formats::discovery::host::HOST_CHECK;
use http::Response;
use http_server::body::ClientBody;
use serde::Serialize;
use serde_json::{Value as Json, json};
use store::collection::{KeyRange, RangeEnd};
use tonic::body::Body;

const BODY_BYTES_MAX: usize = 16 << 10;
/// Consul's limits and default.
const TTLS: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_hours(24);
const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// A number in `LockDelay` counts seconds if it is below this, and nanoseconds otherwise.
const LOCK_DELAY_NS_MIN: u64 = 1000;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    node: &'a str,
    lock_delay: u64,
    behavior: Behavior,
    #[serde(rename = "TTL")]
    ttl: &'a str,
    node_checks: &'a [String],
    service_checks: Option<Vec<Json>>,
    create_index: u64,
    modify_index: u64,
}

fn render(session: &Session) -> SessionJson<'_> {
    let Session { id, record, index, .. } = session;
    SessionJson {
        id,
        name: &record.name,
        node: &record.node,
        lock_delay: record.lock_delay_ns,
        behavior: record.behavior,
        ttl: &record.ttl,
        node_checks: &record.node_checks,
        service_checks: (!record.service_checks.is_empty())
            .then(|| record.service_checks.iter().map(|id| json!({ "ID": id, "Namespace": "" })).collect()),
        create_index: *index,
        modify_index: *index,
    }
}

/// Serves one request. Changing a session needs a write permission for any part of the collection
/// (`Scope::Any`).
pub(crate) async fn answer(
    keyspace: &Keyspace<'_>,
    route: &SessionRoute,
    agent: &Agent,
    params: &Params,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    match route {
        SessionRoute::Create => {
            keyspace.authorize_write(Scope::Any)?;
            let (record, ttl) = decode(&body::read_json(body, BODY_BYTES_MAX).await?, &agent.name)?;
            let id = ties::create(keyspace, agent, record, ttl).await?;
            response::json(&json!({ "ID": id }), params)
        }
        SessionRoute::Renew(id) => {
            keyspace.authorize_write(Scope::Any)?;
            let session = keyspace.renew_session(id).await?.ok_or_else(|| Error::session_not_found(id))?;
            response::json(&[render(&session)], params)
        }
        SessionRoute::Destroy(id) => {
            keyspace.authorize_write(Scope::Any)?;
            keyspace.destroy_session(id).await?;
            response::json(&true, params)
        }
        SessionRoute::Info(id) => list(keyspace, KeyRange::one(layout::session_key(id)), None, params).await,
        SessionRoute::Node(node) => list(keyspace, layout::sessions_span(), Some(node), params).await,
        SessionRoute::List => list(keyspace, layout::sessions_span(), None, params).await,
    }
}

/// The sessions in `span`, or only those of one node. A blocking query first waits for a change.
async fn list(
    keyspace: &Keyspace<'_>,
    span: KeyRange,
    node: Option<&str>,
    params: &Params,
) -> Result<Response<Body>, Error> {
    // One session needs only its ID, which is known only to its owner and to the readers of its keys. A list
    // shows the IDs of all users, so it needs the permission for the whole collection.
    let scope = if span.until == RangeEnd::SingleKey { Scope::Any } else { Scope::All };
    let authorize = || keyspace.authorize_read(scope);
    authorize()?;
    let (mut reader, same_index) = keyspace.wait_for_range(&span, params, authorize).await?;
    let mut sessions = Vec::new();
    for span in node.map_or_else(|| vec![span.clone()], layout::node_sessions_spans) {
        sessions.extend(reader.sessions(span).await?);
    }
    sessions.retain(|session| node.is_none_or(|node| session.record.node.eq_ignore_ascii_case(node)));
    let mut response = response::json(&sessions.iter().map(render).collect::<Vec<_>>(), params)?;
    // If nothing has changed since the client's index, the response repeats that index.
    let index = if let Some(index) = same_index { index } else { reader.index_of(&span).await };
    response::add_query_headers(&mut response, index, reader.age(), params.consistency);
    Ok(response)
}

/// The session that a request describes, and its TTL if it has one. The fields `delay_lease`, `owner` and
/// `ties` are placeholders until the session is created.
pub(crate) fn decode(body: &[u8], own_node: &str) -> Result<(SessionRecord, Option<Duration>), Error> {
    let json = if body.is_empty() { Json::Null } else { body::parse(body)? };
    let json = if json.is_null() { json!({}) } else { json };
    let members = Members::of(&json, "the body")?;
    body::refuse_other_catalog(members)?;
    let behavior = match members.text("Behavior")? {
        "" | "release" => Behavior::Release,
        "delete" => Behavior::Delete,
        other => {
            let text = format!("Invalid Behavior setting '{}'", abbreviate(other));
            return Err(Error::invalid_setting(text, "the behaviours are release and delete".to_owned()));
        }
    };
    let record = SessionRecord {
        name: members.text("Name")?.to_owned(),
        node: Some(members.text("Node")?).filter(|node| !node.is_empty()).unwrap_or(own_node).to_owned(),
        node_checks: node_checks(members)?,
        ttl: members.text("TTL")?.to_owned(),
        behavior,
        lock_delay_ns: u64::try_from(lock_delay(members)?.as_nanos()).unwrap_or(u64::MAX),
        delay_lease: 0,
        owner: None,
        service_checks: service_checks(members)?,
        ties: None,
    };
    let ttl = ttl(&record.ttl)?;
    Ok((record, ttl))
}

/// Parses a TTL. An empty text or zero means that the session has none.
fn ttl(text: &str) -> Result<Option<Duration>, Error> {
    match if text.is_empty() { Some(Duration::ZERO) } else { parse_duration(text) } {
        Some(Duration::ZERO) => Ok(None),
        Some(ttl) if TTLS.contains(&ttl) => Ok(Some(ttl)),
        // Patroni reads the limit from this text.
        Some(_) | None => Err(Error::invalid_setting(
            format!("Invalid Session TTL '{}', must be between [10s=24h0m0s]", abbreviate(text)),
            "the TTL is not a duration from 10s to 24h".to_owned(),
        )),
    }
}

fn lock_delay(members: Members<'_>) -> Result<Duration, Diagnostic> {
    let Some(json) = members.get("LockDelay") else { return Ok(LOCK_DELAY_DEFAULT) };
    let of_number = |n| if n < LOCK_DELAY_NS_MIN { Duration::from_secs(n) } else { Duration::from_nanos(n) };
    let delay = json.as_str().map_or_else(|| json.as_u64().map(of_number), parse_duration);
    delay.ok_or_else(|| malformed("LockDelay is not a duration such as \"15s\""))
}

/// The IDs of the node's checks that end the session. By default, a session ends with its host.
fn node_checks(members: Members<'_>) -> Result<Vec<String>, Diagnostic> {
    let lists = [members.list("Checks")?, members.list("NodeChecks")?];
    if lists.iter().all(Option::is_none) {
        return Ok(vec![HOST_CHECK.to_owned()]);
    }
    let ids = lists.into_iter().flatten().flatten().map(|id| id.as_str().map(str::to_owned));
    let mut ids =
        ids.collect::<Option<Vec<_>>>().ok_or_else(|| malformed("the ID of a check is not a string"))?;
    ids.dedup();
    Ok(ids)
}

fn service_checks(members: Members<'_>) -> Result<Vec<String>, Diagnostic> {
    let id = |json| {
        let check = Members::of(json, "an element of ServiceChecks")?;
        body::refuse_other_catalog(check)?;
        Ok(check.text("ID")?.to_owned())
    };
    members.list("ServiceChecks")?.into_iter().flatten().map(id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_of_patroni_is_understood() {
        let body = br#"{"name":"pg","checks":[],"lockdelay":"0.001s","behavior":"delete","ttl":"15.0s"}"#;
        let (record, ttl) = decode(body, "own").unwrap();
        assert_eq!((ttl, &*record.ttl, &*record.node), (Some(Duration::from_secs(15)), "15.0s", "own"));
        assert_eq!(
            (record.behavior, record.lock_delay_ns, record.node_checks.len()),
            (Behavior::Delete, 1_000_000, 0)
        );
    }

    #[test]
    fn a_lock_delay_has_a_default_two_units_and_a_limit() {
        for (body, delay_ms) in [
            ("", Some(15_000)),
            (r#"{"LockDelay":5}"#, Some(5000)),
            (r#"{"LockDelay":5000000}"#, Some(5)),
            (r#"{"LockDelay":"1h"}"#, Some(60_000)),
            (r#"{"LockDelay":"0s"}"#, None),
        ] {
            assert_eq!(
                decode(body.as_bytes(), "").unwrap().0.delay().map(|d| d.delay_ms),
                delay_ms,
                "{body}"
            );
        }
    }
}
