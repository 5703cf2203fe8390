//! The `kvnode` process: wires the settings, the event loop and the client protocols together, and supervises
//! them.

mod listen;
mod members_file;
mod notify;
pub mod run;
pub mod run_error;
mod seeds;
pub mod serve;
pub mod setup;
mod test_hooks;
mod welcome;

use http_server::protocol::Constructor;
// Cargo would report it as unused. `Cargo.toml` says why it is a dependency.
#[cfg(feature = "shared-build")]
use unicase as _;

/// The protocols of the client port. The first that claims a path serves it.
pub const PROTOCOLS: &[Constructor] = &[
    grpc::protocol,
    etcd::protocol,
    scalaris::protocol,
    consul::protocol,
    dns::protocol,
    dashboard::protocol,
];
