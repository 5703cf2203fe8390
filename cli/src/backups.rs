//! What `backup` and `restore` share.

mod chain;
pub(crate) mod file;
pub(crate) mod report;
pub(crate) mod retry;
pub(crate) mod signal;
pub(crate) mod source;
pub(crate) mod stored;
pub(crate) mod ttls;
