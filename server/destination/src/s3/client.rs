//! Signs, sends and repeats requests to S3.
//!
//! Invariants:
//! 1. Every wait has a timeout, and every buffered response a size limit.
//! 2. A signed URL appears in no error, and no redirect is followed.
//! 3. Requests are signed with the server's time once it is known, so a wrong clock costs one attempt.
//! 4. An object is written on the condition that it is new, unless the server has said that it lacks
//!    conditions.

use super::account;
use super::connector::within;
use super::failure::S3Failure;
use super::key_cache::KeyCache;
use super::server::{Response, Server};
use super::temporary_key::{CONTAINER_ORIGIN, Issuer};
use super::xml::XmlDocument;
use crate::storage::{LOCKED, THROTTLED, unusable};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use config::backup::Location;
use core::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use core::time::Duration;
use errors::Diagnostic;
use http::{Request, StatusCode, Uri};
use jiff::Timestamp;
use ring::backoff::Backoff;
use rusty_s3::{Bucket, Credentials, Method};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::{Builder, Runtime};

/// As in AWS's SDK for Python.
pub(super) const ATTEMPTS_MAX: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// No further attempt starts after this long.
const RETRY_TIME_MAX: Duration = Duration::from_secs(40);
/// How long the server may be silent. A request also gets the time to send its body at 1 Mbit/s.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(20);
const BYTES_PER_SECOND_MIN: u64 = 125_000;
/// Completing an upload can take several minutes.
const COMPLETION_TIMEOUT: Duration = Duration::from_mins(5);
/// A listing of 1000 of the longest keys fits.
const DOCUMENT_BYTES_MAX: usize = 2 << 20;
const SIGNATURE_VALID_S: u64 = 900;
/// A smaller difference to the server's time can be the delay of its response.
const SKEW_MIN_S: u64 = 5;

/// A request for an object, or with an empty key for the bucket.
pub(super) struct Call<'a> {
    method: Method,
    key: &'a str,
    query: BTreeMap<&'a str, &'a str>,
    headers: BTreeMap<&'static str, String>,
    body: Bytes,
    silence_max: Duration,
    creates_object: bool,
}

impl<'a> Call<'a> {
    pub(super) fn new(method: Method, key: &'a str, query: &[(&'a str, &'a str)]) -> Call<'a> {
        let call = Call {
            method,
            key,
            query: query.iter().copied().collect(),
            headers: BTreeMap::new(),
            body: Bytes::new(),
            silence_max: SILENCE_MAX,
            creates_object: false,
        };
        if method == Method::Put { call.body(Bytes::new()) } else { call }
    }

    /// Adds a body and its MD5, which a bucket with Object Lock requires.
    pub(super) fn body(self, body: Bytes) -> Call<'a> {
        let digest = BASE64_STANDARD.encode(md5::compute(&body).0);
        Call { body, ..self.header("content-md5", digest) }
    }

    pub(super) fn header(mut self, name: &'static str, value: String) -> Call<'a> {
        self.headers.insert(name, value);
        self
    }

    /// Lets the server be silent for longer.
    pub(super) fn waiting(self, silence_max: Duration) -> Call<'a> {
        Call { silence_max, ..self }
    }

    /// Marks the request that makes an object exist. A bucket's policy may allow it only with
    /// `If-None-Match`.
    pub(super) fn creating(self) -> Call<'a> {
        Call { creates_object: true, ..self }
    }

    fn timeout(&self) -> Duration {
        // Only the request that completes an upload is a POST with a body.
        if self.method == Method::Post && !self.body.is_empty() {
            return COMPLETION_TIMEOUT;
        }
        self.silence_max + Duration::from_secs(ring::to_u64(self.body.len()) / BYTES_PER_SECOND_MIN)
    }
}

enum AccessKey {
    /// A key from the environment.
    Fixed(Credentials),
    /// Keys that expire, with the service that issues them and a cache of the current one.
    Temporary(Box<Issuer>, Arc<KeyCache>),
}

pub(super) struct S3Client {
    pub(super) location: Location,
    bucket: Bucket,
    server: Server,
    access_key: AccessKey,
    /// How far the server's clock is ahead.
    skew_s: AtomicI64,
    /// Whether the server has refused `If-None-Match` as not implemented.
    lacks_conditions: AtomicBool,
    /// Runs the requests. Its thread also drives the idle connections, and so sees when the server closes
    /// one. It is `None` only during `drop`.
    runtime: Option<Runtime>,
}

pub(super) fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers.get(name)?.to_str().ok()
}

impl S3Client {
    pub(super) fn new(
        location: Location,
        bucket: &str,
        env: &BTreeMap<String, String>,
    ) -> Result<S3Client, Diagnostic> {
        let invalid =
            |cause: String| unusable("use", &location, cause, "correct the AWS variables of this process");
        let bucket = account::bucket(bucket, env).map_err(invalid)?;
        let server = Server::new(bucket.base_url().as_str(), env).map_err(invalid)?;
        account::check_key_variables(env).map_err(|cause| invalid(cause.to_owned()))?;
        let access_key = match account::access_key(env) {
            Ok(key) => AccessKey::Fixed(key),
            Err(missing) => {
                let issuer = Issuer::of(env, CONTAINER_ORIGIN).and_then(|issuer| issuer.ok_or(missing));
                let issuer = issuer.map_err(invalid)?;
                let cache = KeyCache::of(issuer.identity());
                AccessKey::Temporary(Box::new(issuer), cache)
            }
        };
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("s3").enable_all().build();
        let runtime = runtime
            .map_err(|e| unusable("use", &location, e.to_string(), "raise the limit on open files"))?;
        Ok(S3Client {
            location,
            bucket,
            server,
            access_key,
            skew_s: AtomicI64::new(0),
            lacks_conditions: AtomicBool::new(false),
            runtime: Some(runtime),
        })
    }

    /// Blocks until `work` ends or times out.
    pub(super) fn wait<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let runtime = self.runtime.as_ref().expect("the client has not been dropped");
        tokio::task::block_in_place(|| runtime.block_on(within(limit, work)))
    }

    /// Makes a call whose response has no content, and returns its ETag, if the server has sent one.
    pub(super) fn change(&self, call: &Call<'_>) -> Result<Option<String>, Diagnostic> {
        match self.retried(|| self.send(call)) {
            Ok(response) => Ok(header(&response, "etag").map(str::to_owned)),
            Err(e)
                // What was to be deleted is gone already.
                if call.method == Method::Delete
                    && matches!(e.code.as_str(), "NoSuchKey" | "NoSuchUpload") =>
            {
                Ok(None)
            }
            // An attempt whose response was lost may have created the object. If it was another writer, the
            // caller notices when it reads the content back.
            Err(e) if call.creates_object && e.is_existing_object() => Ok(None),
            Err(e) => Err(self.diagnose(call, e)),
        }
    }

    /// Makes a call whose response is a document with this root element.
    pub(super) fn document(&self, call: &Call<'_>, root: &str) -> Result<XmlDocument, Diagnostic> {
        self.retried(|| self.send_for_document(call, root)).map_err(|e| self.diagnose(call, e))
    }

    /// Makes one attempt of `document`. A response with the status 200 can still hold an error, or be cut
    /// off.
    pub(super) fn send_for_document(&self, call: &Call<'_>, root: &str) -> Result<XmlDocument, S3Failure> {
        match XmlDocument::parse(&self.wait(call.timeout(), self.send(call)?.body(DOCUMENT_BYTES_MAX))?) {
            Some(document) if document.root == root => Ok(document),
            Some(document) if document.root == "Error" => {
                Err(S3Failure::refused(StatusCode::OK, &document, None))
            }
            Some(_) | None => Err(io::Error::other(format!("its response is not a {root} of S3")).into()),
        }
    }

    /// A part of a response that S3 always sends.
    pub(super) fn required(&self, value: Option<&str>, name: &str) -> Result<String, Diagnostic> {
        let fix = "check that AWS_ENDPOINT_URL names a server that is compatible with S3";
        value
            .map(str::to_owned)
            .ok_or_else(|| unusable("use", &self.location, format!("a response has no {name}"), fix))
    }

    pub(super) fn diagnose(&self, call: &Call<'_>, failure: S3Failure) -> Diagnostic {
        let action = match call.method {
            Method::Get if call.key.is_empty() => "list",
            Method::Get | Method::Head => "read from",
            Method::Put | Method::Post => "write to",
            Method::Delete => "delete from",
        };
        let cause = format!("{}: {}", self.bucket.base_url().authority(), failure.cause);
        let fix = match failure.code.as_str() {
            // The server has taken the bucket's name for a key.
            "NoSuchKey" if call.key.is_empty() => "remove the bucket's name from AWS_ENDPOINT_URL",
            _ => &failure.fix,
        };
        let error = unusable(action, &self.location, cause, fix);
        if failure.is_lock() {
            error.with(LOCKED, "true")
        } else if failure.is_throttled {
            error.with(THROTTLED, "true")
        } else {
            error
        }
    }

    pub(super) fn retried<T>(&self, attempt: impl Fn() -> Result<T, S3Failure>) -> Result<T, S3Failure> {
        let began = Instant::now();
        for failures in 0..ATTEMPTS_MAX - 1 {
            match attempt() {
                Err(e) if e.is_transient && began.elapsed() < RETRY_TIME_MAX => {
                    std::thread::sleep(BACKOFF.delay(failures))
                }
                result => return result,
            }
        }
        attempt()
    }

    /// Makes one attempt, and returns a response that reports success.
    pub(super) fn send(&self, call: &Call<'_>) -> Result<Response, S3Failure> {
        let is_conditional = call.creates_object && !self.lacks_conditions.load(Ordering::Relaxed);
        let key = self.current_key()?;
        let request = self.sign(call, is_conditional, &key).map_err(io::Error::other)?;
        let response = self.wait(call.timeout(), self.server.send(request))?;
        let (status, was_skewed) = (response.status, self.adopt_time(&response).is_some());
        if status.is_success() {
            return Ok(response);
        }
        let region = header(&response, "x-amz-bucket-region").map(str::to_owned);
        let has_request_id = header(&response, "x-amz-request-id").is_some();
        // If the body of an error cannot be read, the status alone is reported.
        let body = self.wait(SILENCE_MAX, response.body(DOCUMENT_BYTES_MAX)).unwrap_or_default();
        let body = XmlDocument::parse(&body).unwrap_or_default();
        let is_of_s3 = has_request_id || region.is_some() || body.first("Code").is_some();
        // A refusal without any sign of S3 is blamed on the proxy, if one sees the requests.
        if !is_of_s3 && let Some(refusal) = self.server.refusal_of_proxy(status) {
            return Err(refusal.into());
        }
        let region = region.as_deref().or(body.first("Region"));
        // A redirect or a bad request that names another region means that `AWS_REGION` is wrong.
        let region = region.filter(|region| *region != self.bucket.region() && status.as_u16() <= 400);
        let failure = S3Failure::refused(status, &body, region);
        if is_conditional && failure.code == "NotImplemented" {
            self.lacks_conditions.store(true, Ordering::Relaxed);
            return self.send(call);
        }
        // Another attempt may also succeed with the corrected time, or with a new temporary key.
        let is_renewable = match &self.access_key {
            AccessKey::Temporary(_, cache) => cache.note_refusal(&key, &failure),
            AccessKey::Fixed(_) => false,
        };
        Err(S3Failure { is_transient: failure.is_transient || was_skewed || is_renewable, ..failure })
    }

    /// The access key to sign with. A temporary one is fetched from its issuer when the cache needs a new
    /// one.
    fn current_key(&self) -> Result<Credentials, S3Failure> {
        let (issuer, cache) = match &self.access_key {
            AccessKey::Fixed(key) => return Ok(key.clone()),
            AccessKey::Temporary(issuer, cache) => (issuer, cache),
        };
        cache.key(Instant::now(), |timeout| {
            let (request, proof) = issuer.request()?;
            let answer = self.wait(timeout, async {
                let response = issuer.server.send(request).await?;
                Ok((response.status, response.body(DOCUMENT_BYTES_MAX).await?))
            });
            let (key, expiry_s) = issuer.parse(answer, &proof)?;
            // The expiry is compared with the server's time (invariant 3).
            let lifetime_s = expiry_s - tls::now() - self.skew_s.load(Ordering::Relaxed);
            Ok((key, Duration::from_secs(u64::try_from(lifetime_s).unwrap_or(0))))
        })
    }

    /// Takes the server's time from a response. Returns `None` if the clock needed no correction.
    fn adopt_time(&self, response: &Response) -> Option<()> {
        let time = Timestamp::try_from(httpdate::parse_http_date(header(response, "date")?).ok()?).ok()?;
        let skew_s = time.as_second() - tls::now();
        (skew_s.abs_diff(self.skew_s.load(Ordering::Relaxed)) >= SKEW_MIN_S)
            .then(|| self.skew_s.store(skew_s, Ordering::Relaxed))
    }

    fn sign(&self, call: &Call<'_>, is_conditional: bool, key: &Credentials) -> http::Result<Request<Bytes>> {
        // Some servers refuse a signature that is even a second ahead.
        let time_s =
            (tls::now() + self.skew_s.load(Ordering::Relaxed)).saturating_sub_unsigned(2 * SKEW_MIN_S);
        let mut headers: BTreeMap<_, _> =
            call.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        headers.extend(is_conditional.then_some(("if-none-match", "*")));
        let headers = headers.iter().map(|(name, value)| (*name, *value));
        let url = rusty_s3::signing::sign(
            &Timestamp::from_second(time_s).unwrap_or_default(),
            call.method,
            self.bucket.object_url(call.key),
            key.key(),
            key.secret(),
            key.token(),
            self.bucket.region(),
            SIGNATURE_VALID_S,
            call.query.iter().map(|(name, value)| (*name, *value)),
            headers.clone(),
        );
        let target = Uri::try_from(format!("{}?{}", url.path(), url.query().unwrap_or_default()))?;
        let mut request = Request::builder().method(call.method.to_str()).uri(target);
        if matches!(call.method, Method::Put | Method::Post) {
            // S3 requires the length of an empty body too.
            request = request.header("content-length", call.body.len());
        }
        headers.fold(request, |request, (name, value)| request.header(name, value)).body(call.body.clone())
    }
}

impl Drop for S3Client {
    /// Shuts the runtime down without waiting, because a name lookup that has timed out may still block it.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
