//! Writes the results of operations on keys as the Erlang terms that Scalaris returns, such as `{ok, Value}`
//! or `{fail, not_found}`. `Writer::tagged` begins such a pair.

use crate::api::operation::Outcome;
use crate::erlang::call::{Encoding, Shape};
use crate::erlang::error::write_reason;
use crate::erlang::term::Writer;
use crate::erlang::value::{NonFinite, encoded_bytes_max, write_value};
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use store::Value;

/// How a caller expects values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResultFormat {
    pub(crate) encoding: Encoding,
    pub(crate) non_finite: NonFinite,
}

/// Counts the term for `value` towards the call's memory budget.
pub(super) fn reserve_value(account: &Account, value: &Value) -> Result<(), ApiError> {
    Ok(account.hold(Class::Responses, encoded_bytes_max(value))?)
}

pub(super) fn reserve_outcome(account: &Account, outcome: Outcome) -> Result<Outcome, ApiError> {
    outcome.value().map_or(Ok(()), |value| reserve_value(account, value)).map(|()| outcome)
}

impl ResultFormat {
    /// Returns a function that appends the result of a call with one operation, which commits by itself.
    /// `shape` says whether the caller expects that result alone or in a list. Only a list can hold an error,
    /// so with `Shape::One` an error fails the whole call.
    pub(crate) fn single(
        self,
        account: &Account,
        outcome: Result<Outcome, ApiError>,
        shape: Shape,
    ) -> Result<impl FnOnce(&mut Writer), ApiError> {
        let outcome = outcome.and_then(|outcome| reserve_outcome(account, outcome));
        let outcome = if shape == Shape::One { Ok(outcome?) } else { outcome };
        Ok(move |out: &mut Writer| match shape {
            Shape::One => self.write_or_error(out, &outcome),
            Shape::List => _ = out.list(1, [&outcome], |out, outcome| self.write_or_error(out, outcome)),
        })
    }

    /// Appends an element of `req_list_commit_each`'s result. An error is not an `abort`, because retrying it
    /// would not help.
    pub(super) fn write_or_error(self, out: &mut Writer, outcome: &Result<Outcome, ApiError>) {
        match outcome {
            Ok(outcome) => self.write(out, outcome),
            Err(error) => write_reason(out.tagged("fail"), error),
        }
    }

    /// Appends the result of an operation or a commit.
    pub(super) fn write(self, out: &mut Writer, outcome: &Outcome) {
        match outcome {
            Outcome::Ok => _ = out.tuple(1).atom("ok"),
            Outcome::Value(value) => self.write_value(out.tagged("ok"), value),
            Outcome::Part { value, length } => self.pack(out.tagged("ok"), |out| {
                write_value(out.tuple(2), value, self.non_finite);
                out.integer(*length);
            }),
            Outcome::KeyChanged(value) => self.write_value(out.tagged("fail").tagged("key_changed"), value),
            Outcome::Abort(keys) => _ = out.tuple(3).atom("fail").atom("abort").strings(keys),
            Outcome::NotFound => _ = out.tagged("fail").atom("not_found"),
            Outcome::EmptyList => _ = out.tagged("fail").atom("empty_list"),
            Outcome::NotAList => _ = out.tagged("fail").atom("not_a_list"),
            Outcome::NotANumber => _ = out.tagged("fail").atom("not_a_number"),
            Outcome::Timeout => _ = out.tagged("fail").atom("timeout"),
        }
    }

    /// Appends a value in the caller's encoding.
    pub(super) fn write_value(self, out: &mut Writer, value: &Value) {
        let write = |out: &mut Writer| write_value(out, value, self.non_finite);
        if crate::erlang::value::is_atom_or_number(value) { write(out) } else { self.pack(out, write) }
    }

    /// Appends the term of `write`. For the module `api_txc`, it is packed into a binary.
    fn pack(self, out: &mut Writer, write: impl FnOnce(&mut Writer)) {
        match self.encoding {
            Encoding::Plain => write(out),
            Encoding::Packed => _ = out.term_in_binary(write),
        }
    }
}
