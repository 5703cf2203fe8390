//! Fatal errors of a node process, each with a code, a cause with the actual values, and a fix.

use core::time::Duration;
use errors::Diagnostic;
use ring::{NodeId, NodeRef};
use std::net::SocketAddr;

/// A fatal error of a node process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The address is already in use.
    #[error("the {port} port {addr} is taken by another process")]
    PortTaken {
        /// The port's role, such as "overlay" or "client".
        port: &'static str,
        /// The address.
        addr: SocketAddr,
        /// The flag and environment variable that set it.
        setting: &'static str,
    },
    /// The address is not one of this machine's.
    #[error("{} is not an address of this machine, so the {port} port {addr} cannot be bound", addr.ip())]
    NotOurs {
        /// The port's role, such as "overlay" or "client".
        port: &'static str,
        /// The address.
        addr: SocketAddr,
        /// The flag and environment variable that set it.
        setting: &'static str,
    },
    /// Binding failed for another reason.
    #[error("the {port} port {addr} cannot be bound: {cause}")]
    Bind {
        /// The port's role, such as "overlay" or "client".
        port: &'static str,
        /// The address.
        addr: SocketAddr,
        /// The flag and environment variable that set it.
        setting: &'static str,
        /// The operating system's error.
        cause: String,
    },
    /// The overlay address is a wildcard or multicast address, which peers cannot connect to.
    #[error("the overlay address {addr} cannot be advertised to other nodes")]
    NotAdvertisable {
        /// The address.
        addr: SocketAddr,
    },
    /// No ring admitted the node in time.
    #[error("could not join a ring within {} s through {}: {}", waited.as_secs(), hosts.join(", "), reasons.join("; "))]
    JoinTimeout {
        /// How long it tried.
        waited: Duration,
        /// The join addresses.
        hosts: Vec<String>,
        /// What went wrong with each.
        reasons: Vec<String>,
    },
    /// None of the join addresses resolves.
    #[error("could not join a ring within {} s: {}", waited.as_secs(), reasons.join("; "))]
    Unresolved {
        /// How long it tried.
        waited: Duration,
        /// What went wrong with each.
        reasons: Vec<String>,
    },
    /// The ring's replication factor differs from the one that was set explicitly.
    #[error("the ring of {by} has replication factor {ring}, but this node is configured with {ours}")]
    ReplicationFactor {
        /// The member that rejected the join.
        by: NodeRef,
        /// The ring's replication factor.
        ring: u8,
        /// This node's replication factor.
        ours: u8,
    },
    /// A member has this node's id.
    #[error("{by} reports that a member of its ring already has this node's id {id}")]
    IdTaken {
        /// The member that rejected the join.
        by: NodeRef,
        /// The id.
        id: NodeId,
    },
    /// Another process has taken over this node's address, and the ring continues with that one.
    #[error("another process, {by}, answers at this node's address")]
    Replaced {
        /// The other process.
        by: NodeRef,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Security(#[from] tls::Error),
    /// The data directory cannot be used, or the ring no longer accepts its node.
    #[error("{}: {}", .0.message, .0.cause)]
    Data(Box<Diagnostic>),
    /// A bug, or a failure of the operating system.
    #[error("{cause}")]
    Internal {
        /// What happened.
        cause: String,
    },
}

impl From<Diagnostic> for RunError {
    fn from(diagnostic: Diagnostic) -> RunError {
        RunError::Data(Box::new(diagnostic))
    }
}

impl From<storage::Error> for RunError {
    fn from(error: storage::Error) -> RunError {
        runtime::wal::diagnose(&error).into()
    }
}

impl RunError {
    pub(crate) fn internal(cause: impl core::fmt::Display) -> RunError {
        RunError::Internal { cause: cause.to_string() }
    }

    /// Its entry in the error catalogue, which has the stable code and the exit code.
    pub fn catalogue_entry(&self) -> &'static errors::Code {
        match self {
            RunError::PortTaken { .. } | RunError::NotOurs { .. } | RunError::Bind { .. } => {
                errors::CANNOT_BIND
            }
            RunError::NotAdvertisable { .. } => errors::SETTING_INVALID,
            RunError::JoinTimeout { .. } => errors::JOIN_TIMEOUT,
            RunError::Unresolved { .. } => errors::JOIN_UNRESOLVED,
            RunError::ReplicationFactor { .. } | RunError::IdTaken { .. } | RunError::Replaced { .. } => {
                errors::RING_CONFLICT
            }
            RunError::Security(e) => e.catalogue_entry(),
            RunError::Data(d) => d.code,
            RunError::Internal { .. } => errors::INTERNAL,
        }
    }

    /// The suggested fix.
    pub fn fix(&self) -> String {
        match self {
            RunError::PortTaken { addr, setting, .. } => {
                format!("stop the process that listens there (`ss -ltnp 'sport = :{}'` shows it) or set another port with {setting}", addr.port())
            }
            RunError::NotOurs { setting, .. } => {
                format!("set {setting} to an address that `ip address` shows, or --listen auto")
            }
            RunError::Bind { setting, .. } => format!("set another address or port with {setting}"),
            RunError::NotAdvertisable { .. } => {
                "set --listen (LISTEN_ADDRESS) to the address at which other nodes reach this one, or to auto; or advertise \
                 another address with --advertise (KVNODE_ADVERTISE)"
                    .to_owned()
            }
            RunError::JoinTimeout { .. } => {
                "start a node at one of these addresses, correct --join (JOIN_IP), or wait longer with --join-timeout".to_owned()
            }
            RunError::Unresolved { .. } => {
                "correct the names in --join (JOIN_IP) or use IP addresses, and check the DNS server".to_owned()
            }
            RunError::ReplicationFactor { ring, .. } => {
                format!("start with --replication-factor {ring} or without it; a ring's factor is set by its creator")
            }
            RunError::IdTaken { id, .. } if id.is_durable() => {
                "move the data directory away, so that the node starts with a new id".to_owned()
            }
            RunError::IdTaken { .. } => "restart the node: it picks a new random id at every start".to_owned(),
            RunError::Replaced { .. } => {
                "no action needed if the other process replaces this one; otherwise give one of them another address".to_owned()
            }
            RunError::Data(d) => d.fix.clone(),
            RunError::Security(e) => e.fix().to_owned(),
            RunError::Internal { .. } => "restart the node; if the error recurs, report it with the log".to_owned(),
        }
    }
}
