//! `kvnode.v1` as JSON over HTTP: `POST /kvnode/v1/SERVICE/METHOD`, with both names in snake case.
//!
//! A request is transcoded and passed to the gRPC service, so that both forms share their checks and limits.

pub(crate) mod openapi;
pub(crate) mod raw_values;
pub(crate) mod response;

use crate::limits::refusal_of_unread;
use bytes::{Bytes, BytesMut};
use errors::{Diagnostic, abbreviate};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::Full;
use http_server::body::{ClientBody, drain_request};
use http_server::protocol::ResponseFuture;
use http_server::transcoder::{Options, Parsed, StreamFormat, Transcoder};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use proto::error::ApiError;
use proto::methods::transactions::EXECUTE;
use response::{JSON, JSON_LINES, method_not_allowed, respond};
use runtime::budget::Account;
use runtime::json_scan;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

/// The start of every path.
pub(crate) const PREFIX: &str = "/kvnode/v1/";
/// A body may be this many times as long as the largest message, which leaves room for base64 and escapes.
const TEXT_FACTOR: usize = 2;
/// A misspelt condition must not make a write unconditional.
const OPTIONS: Options = Options {
    ignores_unknown_fields: false,
    writes_defaults: true,
    // A script's unset variable easily becomes `null`, which must stand neither for the empty key nor for all
    // keys.
    required_fields: &[
        (".key", r#"expected a key, or "" for the empty key"#),
        (".span", r#"expected key, prefix or from_to; {"prefix": ""} means all keys"#),
        ("kvnode.v1.FromTo.from", r#"expected a key, or "" for no lower bound"#),
        ("kvnode.v1.FromTo.to", r#"expected a key, or "" for no upper bound"#),
    ],
    uuid_fields: &["kvnode.v1.ExecuteRequest.commit_id", "kvnode.v1.CommitRequest.commit_id"],
    extended_messages: &[("kvnode.v1.OperationError", response::members_of_call_errors)],
};
/// A stream has one message on each line, with nothing before it.
const STREAM_FORMAT: StreamFormat = StreamFormat {
    envelope: ["", "\n"],
    error_line: |transcoder, status| response::describe(transcoder, status).1,
};

/// A method in its JSON form.
#[derive(Debug)]
pub struct JsonMethod {
    transcoder: Transcoder,
    descriptor: MethodDescriptor,
    /// The path of its gRPC form.
    pub(crate) grpc_uri: Uri,
}

/// All methods by path, and their transcoder.
#[derive(Debug)]
pub struct JsonMethods(BTreeMap<String, Arc<JsonMethod>>, pub(crate) Transcoder);

impl JsonMethods {
    /// Reads the methods from the descriptors of `kvnode.v1`.
    pub fn new() -> io::Result<JsonMethods> {
        let transcoder = Transcoder::new(proto::v1::FILE_DESCRIPTOR_SET, OPTIONS)?;
        let mut methods = BTreeMap::new();
        for (path, descriptor) in routed_methods(transcoder.descriptors()) {
            let grpc_path = format!("/{}/{}", descriptor.parent_service().full_name(), descriptor.name());
            let grpc_uri = grpc_path.parse().map_err(io::Error::other)?;
            methods
                .insert(path, Arc::new(JsonMethod { transcoder: transcoder.clone(), descriptor, grpc_uri }));
        }
        Ok(JsonMethods(methods, transcoder))
    }

    /// The method at a path.
    pub fn get(&self, path: &str) -> Option<&Arc<JsonMethod>> {
        self.0.get(path)
    }

    /// The error for a path without a method. It lists the methods of the path's service, or else all of
    /// them.
    pub(crate) fn unknown(&self, path: &str) -> Diagnostic {
        let service =
            |path: &str| path.trim_start_matches(PREFIX).split('/').next().map(str::to_ascii_lowercase);
        let is_known_service = self.0.keys().any(|known| service(known) == service(path));
        let paths = self.0.keys().filter(|known| !is_known_service || service(known) == service(path));
        let names: Vec<&str> = paths.map(|path| path.trim_start_matches(PREFIX)).collect();
        Diagnostic::new(
            errors::PATH_UNKNOWN,
            format!("nothing is served at {}", abbreviate(path)),
            "the path names no method of kvnode.v1",
            format!("use {PREFIX} followed by one of {}", names.join(", ")),
        )
    }
}

/// The methods that have a JSON form, each with its path.
fn routed_methods(descriptors: &DescriptorPool) -> impl Iterator<Item = (String, MethodDescriptor)> {
    let methods = descriptors.services().flat_map(|service| Vec::from_iter(service.methods()));
    methods.filter(|method| !method.is_client_streaming()).map(|method| {
        let (service, name) = (snake_case(method.parent_service().name()), snake_case(method.name()));
        (format!("{PREFIX}{service}/{name}"), method)
    })
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

impl JsonMethod {
    /// Answers a request. `service` is the method's gRPC service, whose messages have at most
    /// `message_bytes_max`.
    pub(crate) async fn answer(
        &self,
        request: Request<ClientBody>,
        service: impl FnOnce(Request<Body>) -> ResponseFuture,
        message_bytes_max: usize,
    ) -> Response<Body> {
        let (mut head, mut body) = request.into_parts();
        // Any other method would be unsafe: a GET from a link on another site passes the CSRF check, and the
        // router does not authenticate OPTIONS.
        if head.method != Method::POST {
            let (cause, fix) =
                ("every call is a POST with a JSON body", "use POST, as curl does with -d '{}'");
            return drain_request(method_not_allowed(&head, "POST", cause, fix), body);
        }
        let answer = async {
            if let Some(query) = head.uri.query().filter(|query| !query.is_empty()) {
                let cause = format!("the URL has the query \"{}\"", abbreviate(query));
                return Err(ApiError::from(self.malformed(cause)).into());
            }
            let text = body.read_to_end(TEXT_FACTOR * message_bytes_max).await;
            let (text, account) =
                (text.map_err(|error| ApiError::from(Diagnostic::from(error)))?, body.account().clone());
            // If memory is being freed for this request, `with_room` waits and encodes again.
            let message = account.with_room(|| self.encode(&account, &text)).await?;
            drop(text);
            head.uri = self.grpc_uri.clone();
            // The transcoded message is never compressed.
            head.headers.remove("grpc-encoding");
            let Ok(response) = service(Request::from_parts(head, Body::new(Full::new(message)))).await;
            let output = self.descriptor.output();
            Ok::<_, Status>(if self.descriptor.is_server_streaming() {
                respond(
                    StatusCode::OK,
                    JSON_LINES,
                    self.transcoder.stream(output, response, STREAM_FORMAT, account).await?,
                )
            } else {
                let text = self.transcoder.unary(&output, response, "\n", &account).await?;
                respond(StatusCode::OK, JSON, text)
            })
        };
        let answer =
            answer.await.unwrap_or_else(|status| response::status_response(&self.transcoder, &status));
        drain_request(answer, body)
    }

    /// Converts a body to a message with gRPC's prefix, if the account has room for that. An empty body is
    /// `{}`.
    pub fn encode(&self, account: &Account, body: &[u8]) -> Result<Bytes, ApiError> {
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        account
            .hold_text(body.len(), json_scan::measure(body, |_| false).0)
            .map_err(|report| self.refusal(body, report))?;
        let text =
            core::str::from_utf8(body).map_err(|e| self.malformed(format!("the body is not UTF-8: {e}")))?;
        let text = if text.trim_ascii().is_empty() { "{}" } else { text };
        let json = Parsed::of(&self.descriptor.input(), text)
            .map_err(|e| self.malformed(format!("the body is not JSON: {e}")))?;
        let mut message = BytesMut::new();
        self.transcoder
            .read(&self.descriptor.input(), json, &mut message)
            .map_err(|e| self.malformed(e.to_string()))?;
        Ok(message.freeze())
    }

    /// The error for a body that does not fit into memory. For a repeated commit, it is an unknown outcome,
    /// because an earlier sending may have been applied.
    fn refusal(&self, body: &[u8], report: Diagnostic) -> ApiError {
        #[derive(serde::Deserialize)]
        struct RetryFlag {
            #[serde(alias = "repeatedCommit")]
            repeated_commit: bool,
        }
        let is_repeated = || serde_json::from_slice(body).is_ok_and(|flag: RetryFlag| flag.repeated_commit);
        refusal_of_unread(self.grpc_uri.path() == EXECUTE && is_repeated(), report)
    }

    fn malformed(&self, cause: String) -> Diagnostic {
        let input = self.descriptor.input();
        let fix = format!(
            "send one JSON object in the body: {} of proto/{}",
            input.name(),
            input.parent_file().name()
        );
        Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "the request is malformed; nothing was applied",
            cause,
            fix,
        )
    }
}
