//! Everything that kvnode does differently on Linux and on other Unix systems.
//!
//! `linux` and [`portable`] have the same items, and the root of the crate exports those of the target.
//! Callers use only the root. `docs/reference/platforms.md` lists what the fallbacks cannot do.
//! [`atomic_file`] builds on them.
//!
//! Invariants:
//! 1. No other crate of the program has a platform condition, or makes a call that macOS lacks. The exception
//!    is `net::limit_retransmissions`, which the Rust client needs.
//! 2. The fallbacks also compile on Linux, where one suite of tests runs against both modules.
//!
//! Syncs need no fallback: on macOS, `File::sync_data` and `File::sync_all` use `F_FULLFSYNC`, which flushes
//! the drive's cache.

pub mod atomic_file;
#[cfg(target_os = "linux")]
pub mod linux;
pub mod portable;
pub mod types;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use portable::*;

/// Whether the program was built with cargo's `dev` profile, which keeps debug assertions on only for this
/// crate.
pub const IS_DEBUG_BUILD: bool = cfg!(debug_assertions);

/// The wall clock, in milliseconds since the Unix epoch. It can be wrong, and it can go back.
#[allow(clippy::disallowed_methods, reason = "each caller says how it copes with a wrong clock")]
pub fn unix_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
