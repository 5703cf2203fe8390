//! The retry policy of sequential and hedged calls: what follows a failed attempt, after what pause, and
//! which error is reported. A *hedged* call is also sent to the next node when one is slow.
//!
//! Invariants:
//! 1. A read is never reported as possibly applied.
//! 2. Any other call is reported as not applied only if no attempt can have been applied. The exception is a
//!    final refusal of an idempotent call, such as a missing key, which replaces all earlier failures.
//! 3. A node's answer that there is no quorum, or that it is not ready, is reported instead of a later
//!    attempt that the deadline cut short, unless that would break invariant 2.

use crate::authorization::Authorization;
use crate::error::{Error, FailedAttempt, Outcome};
use crate::pool::Node;
use core::time::Duration;
use http::HeaderValue;
use proto::methods;
use ring::backoff::Backoff;
use tonic::Code;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// What a call changes, which decides whether it may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It changes nothing.
    Read,
    /// It changes something, and is safe to repeat.
    Idempotent,
    /// It must not be applied twice.
    Write,
}

impl Effect {
    /// That of a usual request of the method at `path`.
    pub(crate) fn of(path: &str) -> Effect {
        match methods::properties(path).effect {
            methods::Effect::Read => Effect::Read,
            methods::Effect::Expiring | methods::Effect::Idempotent => Effect::Idempotent,
            methods::Effect::Deduplicated | methods::Effect::Write => Effect::Write,
        }
    }
}

/// What follows a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The same attempt at once, because the token file has a new token.
    Repeat,
    /// An attempt at any node.
    Retry,
    /// An attempt at a node that was not tried yet, because waiting cannot fix a wrong certificate or port.
    TryOthers,
    /// The call fails.
    GiveUp,
}

/// The state of one call's retries.
pub(crate) struct Attempts<'a> {
    token_file: Option<&'a Authorization>,
    backoff: Backoff,
    failures: Failures,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(effect: Effect, authorization: Option<&'a Authorization>) -> Attempts<'a> {
        let token_file = authorization.filter(|token| token.follows_file());
        Attempts { token_file, backoff: BACKOFF, failures: Failures::new(effect) }
    }

    /// The token that an attempt would send now, if it can change.
    pub(crate) fn token(&self) -> Option<HeaderValue> {
        self.token_file.map(Authorization::header)
    }

    /// Records that an attempt at `node` has failed, and decides what follows.
    pub(crate) fn fail(
        &mut self,
        node: &Node,
        failed: FailedAttempt,
        sent_token: Option<&HeaderValue>,
    ) -> Next {
        // The token may have been renewed since. Without a token file, both sides here are `None`.
        if failed.error.is_unauthenticated()
            && self.token_file.map(Authorization::reread).as_ref() != sent_token
        {
            return Next::Repeat;
        }
        if failed.is_connection {
            node.start_cooldown();
        }
        let is_not_done = failed.error.outcome() == Outcome::NotDone;
        let next = if failed.is_safe_to_retry && !failed.error.is_tls_failure() {
            Next::Retry
        } else if failed.is_connection && is_not_done {
            Next::TryOthers
        } else {
            Next::GiveUp
        };
        if next == Next::GiveUp && is_not_done {
            // This is the ring's answer to the call, such as a conflict or a missing key. It replaces the
            // earlier failures (invariant 2).
            self.failures = Failures::new(self.failures.effect);
        }
        self.failures.record(failed.error);
        next
    }

    /// The pause before a node is tried again.
    pub(crate) fn next_pause(&mut self) -> Duration {
        jittered(self.backoff.next_delay())
    }

    /// The error of the call.
    pub(crate) fn into_error(self) -> Error {
        self.failures.into_error()
    }

    /// The error of a call whose deadline has passed with an attempt in progress.
    pub(crate) fn into_timeout(mut self, timeout: Error) -> Error {
        self.failures.record(timeout);
        self.into_error()
    }
}

/// `pause` and up to half as much again, so that clients do not retry in lockstep.
pub(crate) fn jittered(pause: Duration) -> Duration {
    rand::random_range(pause..=pause * 3 / 2)
}

/// The most telling failure of a call so far.
#[derive(Debug)]
struct Failures {
    effect: Effect,
    reported: Option<Error>,
    /// Whether any attempt was refused for lack of a quorum. This and `not_ready` are added to the text of an
    /// unknown outcome.
    lacked_quorum: bool,
    /// Which node last answered that it is not ready, and why.
    not_ready: Option<String>,
}

impl Failures {
    fn new(effect: Effect) -> Failures {
        Failures { effect, reported: None, lacked_quorum: false, not_ready: None }
    }

    /// How telling an error is. A possible write ranks highest (invariant 2), and a timeout outranks only the
    /// errors that are not named here.
    fn rank(&self, error: &Error) -> u8 {
        let is_unknown = error.outcome() == Outcome::Unknown;
        if is_unknown && self.effect != Effect::Read {
            4
        } else if error.is_no_quorum() {
            3
        } else if error.is_not_ready() {
            2
        } else {
            u8::from(error.detail().is_some_and(|detail| detail.status == Code::DeadlineExceeded))
        }
    }

    /// Records a failed attempt. Of two equally telling ones, the later counts.
    fn record(&mut self, error: Error) {
        self.lacked_quorum |= error.is_no_quorum();
        if let Some(detail) = error.detail().filter(|_| error.is_not_ready()) {
            self.not_ready = Some(format!("earlier, {} was not ready: {}", detail.endpoint, detail.cause));
        }
        if self.reported.as_ref().is_none_or(|reported| self.rank(reported) <= self.rank(&error)) {
            self.reported = Some(error);
        }
    }

    /// The error of the call.
    fn into_error(self) -> Error {
        let mut error = self.reported.unwrap_or(Error::CannotConnect { tried: Vec::new() });
        if self.lacked_quorum
            && let Error::Unknown(detail) = &mut error
        {
            detail.message = format!("no quorum: {}", detail.message);
        }
        if let (Some(not_ready), Error::Unknown(detail)) = (self.not_ready, &mut error) {
            detail.cause = format!("{}; {not_ready}", detail.cause);
        }
        if self.effect == Effect::Read { error.of_read() } else { error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::failed;
    use errors::Diagnostic;
    use proto::error::ApiError;

    #[test]
    fn a_call_reports_its_most_telling_failure_and_never_a_wrong_outcome() {
        let refusal = ApiError::from(Diagnostic::new(errors::NO_QUORUM, "no quorum", "cause", "fix"));
        let no_quorum = failed(&refusal.into(), "a", true).error;
        let timeout = Error::timed_out("a", Duration::from_secs(5));
        let refused = Error::CannotConnect { tried: Vec::new() };
        for (effect, errors, code, outcome) in [
            (Effect::Read, [&no_quorum, &timeout], "KV-OP-001", Outcome::NotDone),
            (Effect::Read, [&timeout, &refused], "KV-OP-006", Outcome::NotDone),
            (Effect::Write, [&no_quorum, &refused], "KV-OP-001", Outcome::NotDone),
            (Effect::Idempotent, [&no_quorum, &timeout], "KV-OP-002", Outcome::Unknown),
            (Effect::Idempotent, [&timeout, &no_quorum], "KV-OP-002", Outcome::Unknown),
        ] {
            let mut failures = Failures::new(effect);
            errors.into_iter().cloned().for_each(|error| failures.record(error));
            let error = failures.into_error();
            assert_eq!(error.to_string().starts_with("no quorum"), errors.contains(&&no_quorum), "{error}");
            assert_eq!(
                (error.detail().unwrap().code.as_str(), error.outcome()),
                (code, outcome),
                "{error:?}"
            );
        }
    }
}
