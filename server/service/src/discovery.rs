//! Service discovery: each node answers lookups from its [`Catalog`], a copy of the instances that [`formats::discovery`] describes.

pub mod access;
pub mod admission;
mod catalog;
mod follower;
mod snapshot;
mod view;

pub use catalog::{CATALOG_BYTES_MAX, Catalog, REGISTRY_BYTES_MAX};
pub use follower::STALE_AFTER;
pub use snapshot::{Entry, Service, Snapshot};
pub use view::{Revisions, View};
