//! Chooses the error that a call reports when all its attempts have failed.
//!
//! Invariants:
//! 1. A read is never reported as possibly applied.
//! 2. Any other call is reported as not applied only if every attempt was.
//! 3. A node's answer that there is no quorum outranks a later attempt that the deadline cut short, within those rules.

use crate::error::{Error, Outcome};
use tonic::Code;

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

/// The most telling failure of a call so far.
#[derive(Debug)]
pub(crate) struct Failures {
    effect: Effect,
    reported: Option<Error>,
    lacked_quorum: bool,
}

impl Failures {
    pub(crate) fn new(effect: Effect) -> Failures {
        Failures { effect, reported: None, lacked_quorum: false }
    }

    fn rank(&self, error: &Error) -> u8 {
        let is_unknown = error.outcome() == Outcome::Unknown;
        if is_unknown && self.effect != Effect::Read {
            3
        } else if error.is_no_quorum() {
            2
        } else {
            u8::from(error.detail().is_some_and(|detail| detail.status == Code::DeadlineExceeded))
        }
    }

    /// Records a failed attempt. Of two equally telling ones, the later counts.
    pub(crate) fn record(&mut self, error: Error) {
        self.lacked_quorum |= error.is_no_quorum();
        if self.reported.as_ref().is_none_or(|reported| self.rank(reported) <= self.rank(&error)) {
            self.reported = Some(error);
        }
    }

    /// The error of the call.
    pub(crate) fn into_error(self) -> Error {
        let mut error = self.reported.unwrap_or(Error::CannotConnect { tried: Vec::new() });
        if self.lacked_quorum
            && let Error::Unknown(detail) = &mut error
        {
            detail.message = format!("no quorum: {}", detail.message);
        }
        if self.effect == Effect::Read { error.of_read() } else { error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::failed;
    use core::time::Duration;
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
