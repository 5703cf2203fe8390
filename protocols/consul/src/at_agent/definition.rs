//! What an agent keeps of a registration, so that it can register again in a ring that has lost it.
//!
//! A registration is split into an instance and its checks, because each can be replaced and removed
//! separately. Each is a `Subject`, and its `Definition` is a request that registers it again.
//!
//! An agent's state file contains these types, so they are a stored format.

use crate::body::Members;
use crate::definition::listed_checks;
use crate::registrar::change::{Additions, NewCheck};
use crate::registration::BODY_BYTES_MAX;
use bytes::Bytes;
use formats::discovery::instance::default_check_id;
use formats::discovery::records::{Status, truncate_output};
use http::Request;
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

const CHECK_ROUTE: &str = "check/register";

/// What a write changes on a host, with its ID. A subject depends on those of the variants before it: a check
/// needs its instance, and a state needs its check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// An instance, without its checks.
    Service(String),
    /// A check, or maintenance mode.
    Check(String),
    /// The state of a TTL check.
    TtlState(String),
}

/// A PUT request without credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The path and query below `/v1/agent/`.
    route: String,
    body: String,
}

fn escape(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

impl Definition {
    /// The request that deregisters a subject.
    pub fn removal(subject: &Subject) -> Definition {
        let route = match subject {
            Subject::Service(id) => format!("service/deregister/{}", escape(id)),
            Subject::Check(id) | Subject::TtlState(id) => format!("check/deregister/{}", escape(id)),
        };
        Definition { route, body: String::new() }
    }

    pub(super) fn of_ttl_state(id: &str, status: Status, output: &str) -> Definition {
        let body = json!({ "Status": status, "Output": truncate_output(output) }).to_string();
        Definition { route: format!("check/update/{}", escape(id)), body }
    }

    pub(super) fn of_maintenance(check: &NewCheck) -> Definition {
        let path = match check.record.service_id.as_str() {
            "" => "maintenance".to_owned(),
            id => format!("service/maintenance/{}", escape(id)),
        };
        let route = format!("{path}?enable=true&reason={}", escape(&check.record.notes));
        Definition { route, body: String::new() }
    }

    fn of_check(members: Members<'_>, check: &NewCheck) -> (Subject, Definition) {
        let mut body = members.without(&["ID", "CheckID", "Name", "ServiceID", "Status", "Token"]);
        body["CheckID"] = json!(check.id);
        (body["Name"], body["ServiceID"]) = (json!(check.record.name), json!(check.record.service_id));
        (
            Subject::Check(check.id.clone()),
            Definition { route: CHECK_ROUTE.to_owned(), body: body.to_string() },
        )
    }

    /// Splits a request's body into one definition for its instance, if it has one, and one for each check.
    /// `additions` is the decoded form of that body.
    pub(super) fn split(members: Members<'_>, additions: &Additions) -> Option<Vec<(Subject, Definition)>> {
        let Some((service_id, _)) = &additions.service else {
            return Some(vec![Definition::of_check(members, additions.checks.first()?)]);
        };
        let body = members.without(&["Check", "Checks", "Token"]).to_string();
        let service = Definition { route: "service/register".to_owned(), body };
        let mut parts = vec![(Subject::Service(service_id.clone()), service)];
        let listed = listed_checks(members).ok()?;
        for (position, json) in listed.iter().enumerate() {
            let members = Members::of(json, "a check").ok()?;
            let id = match members.text("CheckID").ok()? {
                "" => default_check_id(service_id, position, listed.len()),
                id => id.to_owned(),
            };
            parts.push(Definition::of_check(members, additions.checks.iter().find(|check| check.id == id)?));
        }
        Some(parts)
    }

    /// Whether it starts maintenance mode, which cannot be part of an instance's registration.
    pub fn is_maintenance(&self) -> bool {
        self.route.starts_with("maintenance") || self.route.starts_with("service/maintenance/")
    }

    /// A critical check that keeps an instance out of service until the real check with this ID replaces it.
    pub fn critical_placeholder(check_id: &str) -> Definition {
        let body = json!({ "CheckID": check_id, "TTL": "1h" }).to_string();
        Definition { route: CHECK_ROUTE.to_owned(), body }
    }

    /// The same check, which starts in this state.
    pub fn with_status(&self, status: Status) -> Definition {
        let Ok(mut body @ Json::Object(_)) = serde_json::from_str(&self.body) else { return self.clone() };
        body["Status"] = json!(status);
        Definition { route: self.route.clone(), body: body.to_string() }
    }

    /// The definition of this instance, with these checks in the same request. `None` if a node would find
    /// that request too large.
    pub fn with_checks(&self, checks: &[Definition]) -> Option<Definition> {
        let checks = Vec::from_iter(checks.iter().map(|check| check.body.as_str())).join(",");
        let body = format!(r#"{},"Checks":[{checks}]}}"#, self.body.strip_suffix('}')?);
        (body.len() <= BODY_BYTES_MAX).then(|| Definition { route: self.route.clone(), body })
    }

    /// Its size in memory.
    pub fn memory_bytes(&self) -> usize {
        self.route.len() + self.body.len()
    }

    /// The request. `None` if the definition comes from a damaged file.
    pub fn request(&self) -> Option<Request<Bytes>> {
        Request::put(format!("/v1/agent/{}", self.route)).body(self.body.clone().into()).ok()
    }
}
