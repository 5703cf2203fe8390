//! Connects to the ring at either end of a copy.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use client::Client;
use errors::Diagnostic;

pub(super) async fn connect(endpoints: &[String], target: &ClientOptions) -> Result<Client, Diagnostic> {
    let builder = target.client(endpoints.to_vec()).connections(2);
    // A batch spans many partitions, so it goes to the given endpoints rather than to a leader.
    builder.route_to_leader(false).connect().await.map_err(diagnose)
}

/// The id of the ring that a client is connected to.
pub(super) async fn ring_of(client: &Client, flag: &str) -> Result<String, Diagnostic> {
    let ring = client.status().await.map_err(diagnose)?.ring;
    if ring.is_empty() {
        let message = format!("the node given by --{flag} is not in a ring");
        return Err(Diagnostic::new(
            errors::NODE_NOT_READY,
            message,
            "it has not joined yet",
            "use another node",
        ));
    }
    Ok(ring)
}
