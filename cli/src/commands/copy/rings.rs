//! Connects to the ring at either end of a copy.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::options::ClientOptions;
use client::{Client, Error};
use errors::Diagnostic;
use proto::etcd::etcdserverpb::RangeRequest;
use tonic::Code;

pub(super) async fn connect(endpoints: &[String], target: &ClientOptions) -> Result<Client, Diagnostic> {
    let builder = target.client(endpoints.to_vec()).connections(2);
    // A batch spans many partitions, so it goes to the given endpoints rather than to a leader.
    builder.route_to_leader(false).connect().await.map_err(diagnose)
}

/// Whether a server at which a call of `kvnode.v1` has failed with `error` is etcd.
async fn is_etcd(client: &Client, error: &Error) -> bool {
    let is_unknown_call = |e: &Error| e.detail().is_some_and(|detail| detail.status == Code::Unimplemented);
    // etcd refuses a request without a key, which also shows that it knows the call.
    is_unknown_call(error)
        && !client.etcd_range(RangeRequest::default()).await.is_err_and(|e| is_unknown_call(&e))
}

/// The id of the ring that a client is connected to. `flag` is `from` or `to`, the option that has named the
/// node. Only the source of a copy may be etcd, so only its error suggests `etcd://`.
pub(super) async fn ring_of(client: &Client, flag: &str) -> Result<String, Diagnostic> {
    let ring = match client.status().await {
        Ok(status) => status.ring,
        Err(e) if flag == "from" && is_etcd(client, &e).await => {
            let endpoint = e.detail().map_or("HOST:PORT", |detail| &detail.endpoint);
            let cause = format!("{endpoint} serves etcd's API, but not kvnode's");
            let fix = format!("write etcd:// before each address, as in --from etcd://{endpoint}");
            return Err(usage("the source is etcd, not a ring", cause, fix));
        }
        Err(e) => return Err(diagnose(e)),
    };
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
