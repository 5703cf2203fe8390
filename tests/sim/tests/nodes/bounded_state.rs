//! A partition's state, snapshots and entries are bounded in bytes.
