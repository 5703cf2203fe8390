//! `GET`, `PUT` and `DELETE` of `/kvnode/v1/values/KEY`, whose body is the value itself.
//!
//! A request becomes one `Operation`, so it has the checks, the limits and the errors of the other calls.
//!
//! Invariant: a parameter or a condition that the route does not apply is an error, so that no write loses
//! its condition.

use super::response::{JSON, method_not_allowed, respond, status_response};
use crate::GrpcApi;
use crate::collections::collection_key;
use bytes::Bytes;
use core::num::{NonZeroI64, NonZeroU64};
use core::str::FromStr;
use errors::{Diagnostic, abbreviate};
use http::header::{CONTENT_ENCODING, CONTENT_RANGE, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use http_server::body::{ClientBody, drain_request};
use http_server::text::Text;
use http_server::transcoder::Transcoder;
use messages::Reply;
use percent_encoding::percent_decode_str;
use proto::client_api::{condition_to_wire, encoding_of};
use proto::error::ApiError;
use proto::operations::OperationKind as Op;
use proto::v1;
use proto::v1::operation_result::Kind as Done;
use runtime::budget::{Account, Class};
use runtime::offload;
use serde_json::json;
use service::error::unexpected;
use std::collections::BTreeMap;
use store::value::ValueRef;
use store::{Condition, Value};
use telemetry::traces::parent_from_metadata;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

/// The start of its paths.
pub(crate) const PREFIX: &str = "/kvnode/v1/values/";
/// The header of a response that has the key's version.
pub(super) const VERSION_HEADER: &str = "x-kvnode-key-version";
const USAGE: &str = "give every method at most 'collection', a PUT or DELETE also 'if_version', and a PUT also \
                     'if_absent=true' and one of 'ttl_milliseconds', 'keep_ttl=true' and 'lease'";

fn malformed(cause: impl Into<String>, fix: &str) -> ApiError {
    let message = "the request is malformed; nothing was applied";
    Diagnostic::new(errors::REQUEST_MALFORMED, message, cause.into(), fix).into()
}

fn decode(text: &str) -> Result<String, ApiError> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| malformed("the URL is not UTF-8", "percent-encode the text as UTF-8"))?.into())
}

/// The parameters of a query that have not been used yet.
struct Parameters(BTreeMap<String, String>);

impl Parameters {
    fn parse(query: &str) -> Result<Parameters, ApiError> {
        let mut all = BTreeMap::new();
        for parameter in query.replace('+', " ").split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            if all.insert(decode(name)?, decode(value)?).is_some() {
                return Err(malformed(format!("the parameter '{}' is repeated", abbreviate(name)), USAGE));
            }
        }
        Ok(Parameters(all))
    }

    fn take<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, ApiError> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        let fix = "give a flag the value true or false, and any other parameter a whole number that is not 0";
        let parsed = value.parse().map(Some);
        parsed.map_err(|_| malformed(format!("the parameter '{name}' is \"{}\"", abbreviate(&value)), fix))
    }

    fn condition(&mut self, is_absent: bool) -> Result<Option<v1::Condition>, ApiError> {
        Ok(condition_to_wire(match (self.take::<NonZeroU64>("if_version")?, is_absent) {
            (None, false) => Condition::Always,
            (None, true) => Condition::Absent,
            (Some(version), false) => Condition::Version(version.get()),
            (Some(_), true) => return Err(malformed("it has 'if_version' and 'if_absent'", "send only one")),
        }))
    }

    /// The put of these bytes, and its lease.
    fn put(&mut self, key: String, bytes: Bytes) -> Result<(Op, Option<NonZeroI64>), ApiError> {
        let is_absent = self.take::<bool>("if_absent")?.unwrap_or(false);
        let value = Some(v1::Value { kind: Some(v1::value::Kind::BytesValue(bytes)) });
        let put = v1::PutRequest { key, value, condition: self.condition(is_absent)? };
        let keeps_ttl = self.take::<bool>("keep_ttl")?.unwrap_or(false);
        match (self.take::<NonZeroU64>("ttl_milliseconds")?, keeps_ttl, self.take("lease")?) {
            (None, false, lease) => Ok((Op::Put(put), lease)),
            (None, true, None) => Ok((Op::Put(put).keeping_ttl(), None)),
            (Some(ttl), false, None) => {
                Ok((Op::PutFor(v1::PutForOperation { put: Some(put), ttl_milliseconds: ttl.get() }), None))
            }
            _ => Err(malformed("it says in several ways when the key expires", USAGE)),
        }
    }
}

/// The collection of a request, which is empty for a plain key, and its operation.
fn operation_of(head: &Parts, bytes: Bytes) -> Result<(String, v1::Operation), ApiError> {
    let key = decode(head.uri.path().strip_prefix(PREFIX).unwrap_or_default())?;
    if key.is_empty() {
        // A script's unset variable must not stand for the empty key.
        return Err(malformed(
            "the path has no key",
            "append the key; for the empty one, use the JSON calls",
        ));
    }
    let unsupported = [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, CONTENT_ENCODING, CONTENT_RANGE];
    if head.method != Method::GET
        && let Some(name) = unsupported.iter().find(|name| head.headers.contains_key(*name))
    {
        let fix = "send the whole value unencoded, and a condition as the parameter 'if_version' or 'if_absent=true'";
        return Err(malformed(format!("the header {name} is not supported"), fix));
    }
    let mut parameters = Parameters::parse(head.uri.query().unwrap_or_default())?;
    let collection = parameters.0.remove("collection");
    let (operation, lease) = match head.method {
        Method::GET => (Op::Get(v1::GetRequest { key, ..Default::default() }), None),
        Method::DELETE => {
            (Op::Delete(v1::DeleteRequest { key, condition: parameters.condition(false)? }), None)
        }
        // A POST is treated like a PUT.
        _ => parameters.put(key, bytes)?,
    };
    if let Some(name) = parameters.0.keys().next() {
        return Err(malformed(format!("a {} has no parameter '{}'", head.method, abbreviate(name)), USAGE));
    }
    let Some(collection) = collection else {
        return match lease {
            None => Ok((String::new(), operation.into())),
            Some(_) => Err(malformed("a plain key cannot have a lease", "add the lease's 'collection'")),
        };
    };
    collection_key(&collection)?;
    let (operation, lease) = (Some(Box::new(operation.into())), lease.map_or(0, NonZeroI64::get));
    Ok((collection, v1::ItemOperation { operation, lease, ..Default::default() }.into()))
}

/// Bytes and strings are sent as they are stored, and other values as JSON.
async fn value_response(account: &Account, value: &Value) -> Result<Response<Body>, ApiError> {
    // The first byte of a stored value is its type.
    let content = || Body::new(Full::new(encoding_of(value).slice(1..)));
    let (kind, body) = match value.type_name() {
        "bytes" => ("application/octet-stream", content()),
        "string" => ("text/plain; charset=utf-8", content()),
        _ => {
            offload::charge(value.as_bytes().len()).await;
            let reserve = |bytes: usize| account.hold(Class::Responses, bytes);
            let text = Text::build(&reserve, |text| formats::json::write(ValueRef::from(value), text))?;
            (JSON, Body::new(text))
        }
    };
    Ok(respond(StatusCode::OK, kind, body))
}

impl GrpcApi {
    /// Answers a request for a path with [`PREFIX`].
    pub(crate) async fn serve_raw_value(
        &self,
        transcoder: &Transcoder,
        request: Request<ClientBody>,
    ) -> Response<Body> {
        let (head, mut body) = request.into_parts();
        let answer = if matches!(head.method, Method::GET | Method::PUT | Method::POST | Method::DELETE) {
            let answer = self.apply_raw_value(&head, &mut body).await;
            answer.unwrap_or_else(|error| status_response(transcoder, &error.into()))
        } else {
            let (cause, fix) = ("it reads, writes or deletes one value", "use GET, PUT or DELETE");
            method_not_allowed(&head, "GET, PUT, POST, DELETE", cause, fix)
        };
        drain_request(answer, body)
    }

    async fn apply_raw_value(&self, head: &Parts, body: &mut ClientBody) -> Result<Response<Body>, ApiError> {
        let (account, mut bytes) = (self.account(), Bytes::new());
        if head.method == Method::GET {
            // A browser's GET may lack the `Origin` header, by which other methods are checked for cross-site
            // use.
            self.info().access.check_rebinding(&head.headers)?;
            account.expect_read();
        } else if head.method != Method::DELETE {
            bytes = body.read_to_end(self.info().message_bytes_max()).await.map_err(Diagnostic::from)?;
            // The stored value is a copy.
            account.with_room(|| account.hold(Class::Requests, bytes.len())).await?;
        }
        let (collection, operation) = operation_of(head, bytes)?;
        let trace = || parent_from_metadata(&MetadataMap::from_headers(head.headers.clone()));
        let parent = self.info().is_tracing().then(trace).flatten();
        let (finish, reply) = self.apply_operation(parent, &collection, operation).await?;
        let (version, mut response) = if let Reply::Value { value: Some(value), version } = &reply {
            (*version, value_response(account, value).await?)
        } else {
            // `finish` converts the core's reply. A GET without a value ends here, with its error.
            let (version, json) = match finish.respond(reply.clone())? {
                Done::Put(v1::PutResponse { version }) => {
                    (version, json!({ "version": version.to_string() }))
                }
                Done::Delete(v1::DeleteResponse { existed, version }) => {
                    (version, json!({ "existed": existed, "version": version.to_string() }))
                }
                Done::Get(_)
                | Done::TestAndSet(_)
                | Done::AddOnNumber(_)
                | Done::AddDelOnList(_)
                | Done::Error(_) => {
                    return Err(unexpected(&reply));
                }
            };
            (version, respond(StatusCode::OK, JSON, Body::new(Full::new(Bytes::from(format!("{json}\n"))))))
        };
        response.headers_mut().insert(VERSION_HEADER, HeaderValue::from(version));
        // Otherwise a foreign page could embed a stored image, or tell from that whether a key exists.
        response
            .headers_mut()
            .insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
        Ok(response)
    }
}
