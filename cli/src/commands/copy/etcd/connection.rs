//! Calls of etcd's API at either end of a copy, with failover, login, and errors that name the end.

use super::diagnostics::{compacted, diverged};
use crate::client_error::diagnose;
use client::{Channel, Client, Error};
use errors::Diagnostic;
use proto::etcd::etcdserverpb::auth_client::AuthClient;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::{AuthenticateRequest, RangeRequest, RangeResponse, ResponseHeader};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Response, Status};

pub(super) const SOURCE: &str = "source";
/// As a key and as the end of a range, it selects all keys.
pub(super) const ALL: &[u8] = b"\0";
/// Attempts within `--timeout`, so that there is time to fail over from a server that does not respond.
const ATTEMPTS_PER_TIMEOUT: u32 = 3;
/// A page may have failed for its size, so each attempt asks for this many times fewer keys.
const RETRY_LIMIT_DIVISOR: i64 = 8;

pub(super) struct Login {
    request: AuthenticateRequest,
    token: Mutex<Option<MetadataValue<Ascii>>>,
}

impl Login {
    pub(super) fn new(user: &str, password: &str) -> Login {
        let request = AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
        Login { request, token: Mutex::default() }
    }
}

#[derive(Clone)]
pub(super) struct Connection {
    client: Client,
    /// The end of the copy, for messages: `SOURCE` or "destination".
    side: &'static str,
    login: Option<Arc<Login>>,
    /// How long one server may take to respond.
    pub(super) attempt_max: Duration,
}

/// Whether the server has refused a call for a reason that a retry does not change. That includes an outdated
/// token, whatever its status code, because only a new login helps.
fn is_definite(status: &Status) -> bool {
    // Only a status that the transport has made has an underlying error.
    let is_from_server = std::error::Error::source(status).is_none();
    let is_transient = matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Unknown
            | Code::Cancelled
            | Code::Internal
            | Code::Aborted
    );
    is_from_server
        && (!is_transient && !status.message().contains("too many requests") || is_stale_token(status))
}

fn is_stale_token(status: &Status) -> bool {
    ["invalid auth token", "revision of auth store is old", "revision in header is old"]
        .iter()
        .any(|text| status.message().contains(text))
}

pub(super) fn kv(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(usize::MAX)
}

impl Connection {
    pub(super) fn new(
        client: Client,
        side: &'static str,
        login: Option<Login>,
        timeout: Duration,
    ) -> Connection {
        Connection { client, side, login: login.map(Arc::new), attempt_max: timeout / ATTEMPTS_PER_TIMEOUT }
    }

    /// Makes a call, and logs in first if there is no valid token. The inner error is a definite refusal. The
    /// outer one means that the login has failed, or that no server has answered within `--timeout`.
    pub(super) async fn try_call<Q: Clone, T, A: Future<Output = Result<Response<T>, Status>>>(
        &self,
        message: Q,
        call: impl Fn(Channel, Request<Q>) -> A,
    ) -> Result<Result<T, Status>, Diagnostic> {
        let Some(login) = &self.login else { return self.send(message, None, &call).await };
        let token = login.token.lock().await.clone();
        if token.is_some() {
            match self.send(message.clone(), token, &call).await? {
                Err(status) if is_stale_token(&status) => {}
                result => return Ok(result),
            }
        }
        let authenticate =
            |channel, request| async move { AuthClient::new(channel).authenticate(request).await };
        let response =
            self.send(login.request.clone(), None, &authenticate).await?.map_err(|s| self.refused(&s))?;
        let token = response.token.parse().ok();
        login.token.lock().await.clone_from(&token);
        self.send(message, token, &call).await
    }

    /// Like [`Connection::try_call`], where any refusal is an error.
    pub(super) async fn call<Q: Clone, T, A: Future<Output = Result<Response<T>, Status>>>(
        &self,
        message: Q,
        call: impl Fn(Channel, Request<Q>) -> A,
    ) -> Result<T, Diagnostic> {
        self.try_call(message, call).await?.map_err(|status| self.refused(&status))
    }

    async fn send<Q: Clone, T, A: Future<Output = Result<Response<T>, Status>>>(
        &self,
        message: Q,
        token: Option<MetadataValue<Ascii>>,
        call: &impl Fn(Channel, Request<Q>) -> A,
    ) -> Result<Result<T, Status>, Diagnostic> {
        let attempt = |channel| {
            let mut request = Request::new(message.clone());
            if let Some(token) = &token {
                request.metadata_mut().insert("token", token.clone());
            }
            // A server without a leader then refuses at once, and ends its watches.
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            let response = call(channel, request);
            async move {
                match response.await {
                    Err(status) if !is_definite(&status) => Err(status),
                    result => Ok(result.map(Response::into_inner)),
                }
            }
        };
        self.client.call_idempotent(self.attempt_max, attempt).await.map_err(|e| unanswered(self.side, e))
    }

    pub(super) fn refused(&self, status: &Status) -> Diagnostic {
        let text = status.message();
        let is_about_login = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
            || ["user name is empty", "authentication"].iter().any(|sign| text.contains(sign));
        let (code, fix) = match self.side {
            SOURCE if is_about_login => (
                errors::ACCESS_REFUSED,
                "if the source has users, pass --from-user and --from-password-file of one that may read all keys; otherwise omit them",
            ),
            SOURCE => {
                (errors::REQUEST_MALFORMED, "check that --from names the client port of etcd 3.3 or later")
            }
            _ if is_about_login => (
                errors::ACCESS_REFUSED,
                "pass --token or --token-file of a user who may write etcd's collection",
            ),
            _ if text.contains("space exceeded") => (
                errors::MEMORY_FULL,
                "give the ring more memory or disk space, and run the copy again with --overwrite",
            ),
            _ => (
                errors::REQUEST_MALFORMED,
                "check 'kvnode status' at the destination, and the limits in docs/reference/etcd.md",
            ),
        };
        Diagnostic::new(code, format!("the {} refused a request", self.side), text, fix)
    }

    /// The header of a linearizable read. Without the end of a range, `ALL` is just one key, so the read is
    /// cheap.
    pub(super) async fn header(&self) -> Result<ResponseHeader, Diagnostic> {
        Ok(self
            .range(RangeRequest { key: ALL.into(), ..RangeRequest::default() })
            .await?
            .header
            .unwrap_or_default())
    }

    pub(super) async fn revision(&self) -> Result<i64, Diagnostic> {
        Ok(self.header().await?.revision)
    }

    /// Raises a collection's revision above `above`. Only a ring has this call, and etcd does not.
    pub(super) async fn raise_revision(&self, collection: &str, above: u64) -> Result<u64, Diagnostic> {
        self.client.raise_revision(collection, above).await.map_err(crate::client_error::diagnose)
    }

    /// Reads one page, with a lower limit in each further attempt.
    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Diagnostic> {
        let revision = request.revision;
        let limit = AtomicI64::new(request.limit);
        let attempt = |channel, mut request: Request<RangeRequest>| {
            let keys = limit.load(Ordering::Relaxed);
            // Rounded up, because 0 would mean no limit.
            limit.store((keys + RETRY_LIMIT_DIVISOR - 1) / RETRY_LIMIT_DIVISOR, Ordering::Relaxed);
            request.get_mut().limit = keys;
            async move { kv(channel).range(request).await }
        };
        let response = self.try_call(request, attempt).await?;
        response.map_err(|status| match status.code() == Code::OutOfRange {
            true if status.message().contains("future") => diverged(
                &format!("the revision of the {} has gone back", self.side),
                format!("it no longer has revision {revision}, so it was restored or replaced"),
            ),
            true if self.side == SOURCE => compacted(revision),
            _ => self.refused(&status),
        })
    }
}

/// The error for a call that got no response within `--timeout`.
pub(super) fn unanswered(side: &str, e: Error) -> Diagnostic {
    let why = diagnose(e);
    let code = if why.code.outcome == errors::Outcome::Unknown { errors::NO_QUORUM } else { why.code };
    let fix = match side {
        SOURCE => {
            "check that etcd is healthy at these addresses, and that --from-ca-file, --from-cert-file and --from-key-file match \
             its TLS settings; a copy that had begun resumes with --overwrite, which deletes the keys that the source lacks"
        }
        _ => {
            "check 'kvnode status' at the destination; a copy that had begun resumes with --overwrite, which deletes the keys that the source lacks"
        }
    };
    Diagnostic::new(code, format!("the {side} does not answer"), why.cause, fix)
}
