//! Service discovery: each node answers lookups from its [`Catalog`], a copy of the instances that [`formats::discovery`] describes.

mod catalog;
mod snapshot;

pub use catalog::{CATALOG_BYTES_MAX, Catalog, STALE_AFTER, View};
pub use snapshot::{Instance, Service, Snapshot};
