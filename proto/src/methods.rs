//! The paths and the properties of the methods of `kvnode.v1`.
//!
//! Source: the methods' options, which `proto/kvnode/v1/method.proto` defines.

use std::collections::HashMap;
use std::sync::LazyLock;

include!("generated/methods.rs");

/// What a call changes, which decides whether it may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It changes no data.
    Read,
    /// It only creates or extends something that expires.
    Expiring,
    /// It changes something, and is safe to repeat.
    Idempotent,
    /// The ring applies it at most once, and a repetition reports the outcome.
    Deduplicated,
    /// It must not be applied twice.
    Write,
}

/// What a caller must know to send a method's calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Properties {
    /// The effect of a usual request.
    pub effect: Effect,
    /// Whether `Calls.Exchange` carries it.
    pub shares_stream: bool,
}

/// The properties of the method at a gRPC path. An unknown one counts as a write that needs a request of its
/// own.
pub fn properties(path: &str) -> Properties {
    static BY_PATH: LazyLock<HashMap<&str, Properties>> = LazyLock::new(|| ALL.iter().copied().collect());
    BY_PATH.get(path).copied().unwrap_or(Properties { effect: Effect::Write, shares_stream: false })
}
