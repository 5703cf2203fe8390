//! Why a request to S3 failed, whether to repeat it, and what the user can do.

use super::proxy::ProxyError;
use super::xml::XmlDocument;
use http::StatusCode;
use std::io;

pub(super) const TEXT_CHARS_MAX: usize = 200;

#[derive(Debug)]
pub(super) struct S3Failure {
    /// S3's error code, or empty.
    pub(super) code: String,
    pub(super) cause: String,
    pub(super) fix: String,
    pub(super) is_transient: bool,
    /// Whether the server asks for fewer requests, which says nothing about the object.
    pub(super) is_throttled: bool,
}

impl S3Failure {
    /// Whether a write-once bucket has refused to change an object, as Cloudflare R2 and Google Cloud Storage
    /// report it.
    pub(super) fn is_lock(&self) -> bool {
        ["ObjectLocked", "RetentionPolicy"].iter().any(|start| self.code.starts_with(start))
    }

    /// Whether a write with `If-None-Match` has found an object of its name.
    pub(super) fn is_existing_object(&self) -> bool {
        self.code == "PreconditionFailed"
    }

    /// Whether the server does not accept the request's temporary key at all.
    pub(super) fn is_invalid_key(&self) -> bool {
        ["ExpiredToken", "InvalidToken", "InvalidTokenId", "InvalidAccessKeyId", "TokenRefreshRequired"]
            .contains(&self.code.as_str())
    }

    /// The failure for a response that refuses a request. Only its code and message are quoted, because its
    /// other fields can repeat the session token. `other_region` is the bucket's, if the request named a
    /// wrong one.
    pub(super) fn refused(status: StatusCode, body: &XmlDocument, other_region: Option<&str>) -> S3Failure {
        let text =
            |path| body.first(path).unwrap_or_default().chars().take(TEXT_CHARS_MAX).collect::<String>();
        let (code, message) = (text("Code"), text("Message"));
        let is_full = status == StatusCode::INSUFFICIENT_STORAGE || code.contains("Quota");
        // MinIO answers SlowDownRead if too few of its disks have the object.
        let is_throttled =
            matches!(status.as_u16(), 429 | 503) && code != "SlowDownRead" || code.contains("Throttl");
        let fix = match (code.as_str(), status.as_u16()) {
            _ if is_full => "free some space there, or raise the bucket's quota",
            ("NoSuchBucket", _) => "create the bucket, or correct its name",
            ("NoSuchKey", _) => "see 'kvnode backup list' for the backups that exist",
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => {
                "correct AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
            ("ExpiredToken" | "InvalidToken", _) => {
                "renew AWS_SESSION_TOKEN, or use a key that does not expire"
            }
            ("SecondLevelDomainForbidden" | "VirtualHostDomainRequired" | "PathStyleDomainForbidden", _) => {
                "set AWS_S3_ADDRESSING_STYLE to virtual"
            }
            ("InvalidObjectState", _) => "restore the object from its archive, and do not archive this path",
            (_, 401 | 403) => {
                "check the access key, and let it list, read, write and delete objects and multipart uploads"
            }
            ("SlowDown", _) | (_, 429) => {
                "the server throttles requests, so reduce its load or raise its limits"
            }
            (_, 200 | 500..) => "check the server's log and its free space",
            _ => "check AWS_ENDPOINT_URL and AWS_REGION",
        };
        // The status is 200 for an error that the server has reported after it began its response.
        let is_transient = matches!(status.as_u16(), 200 | 408 | 429 | 500 | 502..=504)
            || matches!(
                code.as_str(),
                "RequestTimeout" | "BadDigest" | "OperationAborted" | "ConditionalRequestConflict"
            );
        let detail = if code.is_empty() {
            String::new()
        } else {
            format!(" with {code} ({})", message.trim_end_matches('.'))
        };
        S3Failure {
            cause: format!("it answered {}{detail}", status.as_u16()),
            fix: other_region.map_or_else(
                || fix.to_owned(),
                |region| format!("set AWS_REGION to {}", errors::abbreviate(region)),
            ),
            is_transient: (is_transient || is_throttled) && !is_full,
            is_throttled,
            code,
        }
    }
}

impl From<io::Error> for S3Failure {
    fn from(error: io::Error) -> S3Failure {
        let (cause, fix, is_transient) = match tls::explain(&error, || None, "its certificate") {
            Some(tls::Error::UnknownAuthority { issuer, .. }) => (
                format!("its certificate is from \"{issuer}\", which is not trusted"),
                "name the file of that CA in AWS_CA_BUNDLE",
                false,
            ),
            Some(cause) => (cause.to_string(), "check AWS_ENDPOINT_URL and AWS_CA_BUNDLE", false),
            None => match ProxyError::within(&error) {
                Some(of_proxy) => (error.to_string(), of_proxy.fix.as_str(), of_proxy.is_transient),
                None => {
                    (error.to_string(), "check AWS_ENDPOINT_URL, the server, and the network to it", true)
                }
            },
        };
        S3Failure { code: String::new(), cause, fix: fix.to_owned(), is_transient, is_throttled: false }
    }
}
