//! Wire formats: the code generated from this crate's `.proto` files, and conversions to the core's types.
//!
//! Protobuf types stay in this crate and at the network edges of the server and the client.

pub mod client_api;
pub mod codec;
pub mod collections;
pub mod error;
pub mod framing;
pub mod history;
pub mod item_log;
pub mod methods;
pub mod operations;
pub mod packed;
pub mod peer;
pub mod scan;
pub mod stale;
pub mod tokens;
pub mod transaction_log;
pub mod unary;
pub mod watch_token;

/// The header with which an agent names the only ring that may serve a request. A node of another ring
/// refuses the request, and names its own ring in this header of the response.
pub const RING_HEADER: &str = "x-kvnode-ring";
/// Detects a proxy between a client and a node. In a request for a stream of calls, it has the client's own
/// address. If the node sees the connection come from that address, it puts the header into the response,
/// which says that there is no proxy.
pub const DIRECT_HEADER: &str = "x-kvnode-direct";
/// The binary header with the ticket of a call that must run at most once: an ID of 16 random bytes, and a
/// point.
pub const TICKET_HEADER: &str = "x-kvnode-ticket-bin";
/// Marks the response to the one sending of a call that has used the call's ticket. No other sending can run,
/// so that response holds for all of them.
pub const TICKET_USED_HEADER: &str = "x-kvnode-ticket-used";

/// The client API, package `kvnode.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::too_many_lines,
    clippy::as_conversions,
    clippy::wildcard_enum_match_arm
)]
pub mod v1 {
    include!("generated/kvnode.v1.rs");

    /// The descriptors of the client API, for reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/kvnode.v1.bin");
}

/// etcd's v3 API, with one module per protobuf package.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::too_many_lines,
    clippy::as_conversions,
    clippy::wildcard_enum_match_arm
)]
pub mod etcd {
    pub mod authpb {
        include!("generated/authpb.rs");
    }
    pub mod mvccpb {
        include!("generated/mvccpb.rs");
    }
    pub mod etcdserverpb {
        include!("generated/etcdserverpb.rs");
    }
    pub mod v3electionpb {
        include!("generated/v3electionpb.rs");
    }
    pub mod v3lockpb {
        include!("generated/v3lockpb.rs");
    }

    /// The descriptors of all these packages.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/etcd.bin");
}
