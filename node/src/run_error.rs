//! Fatal errors of a node process, each with a code, a cause with the actual values, and a fix.

use core::time::Duration;
use errors::Diagnostic;
use std::net::SocketAddr;

/// A fatal error of a node process.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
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
    /// An error that only one place raises, and that no caller treats specially.
    #[error("{cause}")]
    Other {
        /// Its entry in the error catalogue.
        code: &'static errors::Code,
        /// What is wrong, with the actual values.
        cause: String,
        /// What the operator can do.
        fix: String,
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
            RunError::NotOurs { .. } => errors::CANNOT_BIND,
            RunError::JoinTimeout { .. } => errors::JOIN_TIMEOUT,
            RunError::Unresolved { .. } => errors::JOIN_UNRESOLVED,
            RunError::Other { code, .. } => code,
            RunError::Security(e) => e.catalogue_entry(),
            RunError::Data(d) => d.code,
            RunError::Internal { .. } => errors::INTERNAL,
        }
    }

    /// The suggested fix.
    pub fn fix(&self) -> String {
        match self {
            RunError::NotOurs { setting, .. } => {
                format!("set {setting} to an address that `ip address` shows, or --listen auto")
            }
            RunError::JoinTimeout { .. } => {
                "start a node at one of these addresses, correct --join (JOIN_IP), or wait longer with --join-timeout".to_owned()
            }
            RunError::Unresolved { .. } => {
                "correct the names in --join (JOIN_IP) or use IP addresses, and check the DNS server".to_owned()
            }
            RunError::Other { fix, .. } => fix.clone(),
            RunError::Data(d) => d.fix.clone(),
            RunError::Security(e) => e.fix().to_owned(),
            RunError::Internal { .. } => "restart the node; if the error recurs, report it with the log".to_owned(),
        }
    }
}
