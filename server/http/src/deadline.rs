//! Client deadlines from the `grpc-timeout` header.
//!
//! When the deadline expires the client gets an error, as from any gRPC server. The core still finishes the
//! operation, so its outcome is unknown.
//!
//! Source: "gRPC over HTTP2", `Timeout`: at most eight digits and a unit.

use core::time::Duration;
use http::{HeaderMap, HeaderName};
use proto::error::ApiError;
use service::error::deadline_exceeded;

/// A name that is given as text would be parsed for each call.
static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The timeout in the headers; `None` if it is absent or malformed.
pub fn from_headers(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(&TIMEOUT)?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let n: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_hours(n)),
        "M" => Some(Duration::from_mins(n)),
        "S" => Some(Duration::from_secs(n)),
        "m" => Some(Duration::from_millis(n)),
        "u" => Some(Duration::from_micros(n)),
        "n" => Some(Duration::from_nanos(n)),
        _ => None,
    }
}

/// Awaits the answer for at most `limit`.
pub async fn with_deadline<T>(
    limit: Option<Duration>,
    answer: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let Some(limit) = limit else { return answer.await };
    tokio::time::timeout(limit, answer).await.map_err(|_| deadline_exceeded(limit))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    fn parsed(text: &'static str) -> Option<Duration> {
        from_headers(&HeaderMap::from_iter([(
            http::HeaderName::from_static("grpc-timeout"),
            HeaderValue::from_static(text),
        )]))
    }

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        assert_eq!(parsed("5S"), Some(Duration::from_secs(5)));
        assert_eq!(parsed("250m"), Some(Duration::from_millis(250)));
        assert_eq!(parsed("99999999H"), Some(Duration::from_hours(99999999)));
        for wrong in ["", "S", "5", "5x", "-5S", "+5S", "123456789S"] {
            assert_eq!(parsed(wrong), None, "{wrong:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_expired_deadline_reports_deadline_exceeded() {
        let never = core::future::pending();
        let answer = with_deadline::<()>(Some(Duration::from_millis(20)), never).await;
        let status = tonic::Status::from(answer.expect_err("it is late"));
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded);
        assert!(status.message().contains("20"), "{status:?}");
    }
}
