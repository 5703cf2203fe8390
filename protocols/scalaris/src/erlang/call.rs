//! The functions that the node serves, and their arguments.

mod admin;
mod keys;

pub(crate) use admin::AdminCall;
pub(crate) use keys::{Encoding, KeyCall, Shape};

use crate::erlang::error::{CallError, malformed};
use crate::erlang::term::{Reader, Term, Writer};
use crate::erlang::value::Decoder;
use proto::error::ApiError;
use runtime::budget::Account;

/// No function that is served has more arguments.
const ARITY_MAX: usize = 4;
/// Longer arguments are replaced by their number in the stack trace of an unknown function.
const ECHOED_BYTES_MAX: usize = 1 << 10;

/// A parsed call.
#[derive(Debug)]
pub(crate) enum Call {
    /// A function that reads or writes the keys that it names.
    Keys(KeyCall),
    /// Any other function.
    Admin(AdminCall),
}

/// The limits of one call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallLimits {
    /// The total size of its compressed values, once they are decompressed.
    pub(crate) inflated_bytes_max: usize,
    /// The length of a request list.
    pub(crate) operations_max: usize,
}

impl Call {
    /// Parses three consecutive terms: the module, the function and the list of arguments.
    pub(crate) fn parse(account: &Account, bytes: &[u8], limits: CallLimits) -> Result<Call, CallError> {
        let mut reader = Reader(bytes);
        let mut next =
            || reader.term().ok_or_else(|| malformed("it is not in Erlang's external term format"));
        let (module_term, function_term, argument_list) = (next()?, next()?, next()?);
        let (Some(module), Some(function), Some(all)) =
            (module_term.atom(), function_term.atom(), argument_list.list())
        else {
            return Err(malformed("a call is a module, a function and a list of arguments").into());
        };
        let arity = all.len();
        let arguments: Vec<Term<'_>> = all.take(ARITY_MAX + 1).collect();
        let mut parser = keys::Parser {
            decoder: Decoder::new(account.clone(), limits.inflated_bytes_max),
            operations_max: limits.operations_max,
        };
        if let Some(call) = parser.call(&module, &function, &arguments)? {
            return Ok(Call::Keys(call));
        }
        if let Some(call) = admin::parse(account, &module, &function, &arguments, limits.operations_max)? {
            return Ok(Call::Admin(call));
        }
        // The stack trace of Erlang's `undef`: `[{Module, Function, Arguments, []}]`.
        let mut stack = Writer::default();
        stack.begin_list(1).tuple(4).atom(&module).atom(&function);
        match argument_list.as_bytes() {
            short if short.len() <= ECHOED_BYTES_MAX => stack.raw(short),
            _ => stack.integer(arity),
        };
        stack.nil().nil();
        Err(CallError::Undefined(stack))
    }
}

/// A string, or a binary of UTF-8.
fn text(term: Term<'_>, what: &str) -> Result<String, ApiError> {
    let text = match term.binary() {
        Some(bytes) => str::from_utf8(bytes).ok().map(str::to_owned),
        None => term.list().and_then(|characters| characters.text()),
    };
    text.ok_or_else(|| malformed(format!("{what} must be a string, or a binary of UTF-8")))
}

/// An integer that is not negative. One that `T` cannot hold becomes `max`.
fn natural<T: TryFrom<num_bigint::BigUint>>(term: Term<'_>, what: &str, max: T) -> Result<T, ApiError> {
    let natural = term.integer().and_then(|integer| integer.to_biguint());
    let natural =
        natural.ok_or_else(|| malformed(format!("{what} must be an integer that is not negative")))?;
    Ok(T::try_from(natural).unwrap_or(max))
}
