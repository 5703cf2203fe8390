//! The gRPC services of package `kvnode.v1`, with their JSON form, health checks and reflection.
//!
//! A call is converted to a core request and submitted to the event loop, and the reply is converted to a
//! response or a status. If the client disconnects, the future is dropped and the core still completes the
//! operation.
//!
//! `endpoint` routes each call. On the *general path*, tonic's generated servers pass it to the module of its
//! service. `fast_path` serves small and frequent calls on the connection's thread instead.

mod backups;
mod change_watch;
mod channel_retries;
mod cluster;
mod collections;
mod combine;
mod commits;
mod documents;
mod encoded_stream;
mod endpoint;
mod fast_path;
mod get_response;
mod item_ranges;
mod items;
mod json;
mod kv;
mod limits;
mod locks;
mod pages;
mod plain_keys;
mod snapshots;
mod transaction_fields;
mod transactions;
mod users;

pub use endpoint::protocol;
pub use json::{JsonMethod, JsonMethods};
pub use limits::admit;

use core::ops::Deref;
use proto::client_api::ValueForm;
use service::Api;
use telemetry::traces::{TraceParent, parent_from_metadata};

/// What a method of a gRPC service returns.
type RpcResult<T> = tonic::Result<tonic::Response<T>>;

/// Implements all `kvnode.v1` services. Clones share their state.
#[derive(Clone, Debug)]
struct GrpcApi(Api, ValueForm);

impl Deref for GrpcApi {
    type Target = Api;

    fn deref(&self) -> &Api {
        &self.0
    }
}

impl GrpcApi {
    /// How the response to this call carries its values.
    fn value_form(&self) -> ValueForm {
        self.1
    }

    /// The client's trace span, if the call has one and tracing is enabled.
    fn parent<T>(&self, call: &tonic::Request<T>) -> Option<TraceParent> {
        self.info().is_tracing().then(|| parent_from_metadata(call.metadata())).flatten()
    }
}
