//! The code and the fix for each error of a data directory.

use errors::{
    Code, DATA_DAMAGED, DATA_IO, DATA_LOCKED, DATA_NEWER, DATA_NO_SPACE, DATA_READ_ONLY, Diagnostic,
    NOT_A_DATA_DIR,
};
use storage::Error;

const NO_SPACE: (&Code, &str, &str) = (
    DATA_NO_SPACE,
    "the disk is full",
    "free space on the volume of the data directory, enlarge it, or raise the quota of the node's user",
);

/// Describes a storage error to an operator.
pub fn diagnose(error: &Error) -> Diagnostic {
    let (code, message, fix) = match error {
        Error::Locked { .. } => (
            DATA_LOCKED,
            "the data directory is in use",
            "stop the process that uses it, which on a network file system may be on another machine, or give each node its own --data-dir (KVNODE_DATA_DIR)",
        ),
        Error::NotFound { .. } => (
            NOT_A_DATA_DIR,
            "the data directory does not exist",
            "use the path that the node has as --data-dir",
        ),
        Error::Foreign { .. } => (
            NOT_A_DATA_DIR,
            "the directory holds other files",
            "set --data-dir (KVNODE_DATA_DIR) to a node's directory, an empty one, or one that does not exist yet",
        ),
        Error::ReadOnly { .. } => (
            DATA_READ_ONLY,
            "the data directory is not writable",
            "mount the volume read-write, and make the user that runs kvnode the owner of the directory and its files",
        ),
        Error::Newer { .. } | Error::Undecodable { .. } => (
            DATA_NEWER,
            "a newer release wrote the data directory",
            "run the release that wrote it, or a later one; nothing was modified",
        ),
        Error::Damaged(_) | Error::Rejected { .. } => (
            DATA_DAMAGED,
            "the data directory is damaged",
            "if the other nodes have a quorum, start this one with --join and an empty directory, and retire its old id with \
             'kvnode remove'; otherwise 'kvnode data check DIR' shows what is left, and 'kvnode data recover DIR' keeps it",
        ),
        Error::Interrupted { .. } => (
            DATA_IO,
            "the data directory is in an intermediate state",
            "start the node or run 'kvnode data recover DIR': both finish the interrupted step",
        ),
        Error::Full { .. } => NO_SPACE,
        Error::Io { .. } if error.is_out_of_space() => NO_SPACE,
        Error::Io { .. } | Error::Poisoned => (
            DATA_IO,
            "the data directory cannot be read or written",
            "check the path, the disk and the kernel log ('dmesg'), then start the node again",
        ),
    };
    Diagnostic::new(code, message, error.to_string(), fix)
}
