//! Service discovery: each node answers lookups from its [`Catalog`], a copy of the instances that
//! [`formats::discovery`] describes.

pub mod access;
pub mod admission;
mod catalog;
pub(crate) mod failures;
mod service_table;
mod view;

pub use crate::follower::STALE_AFTER;
pub use catalog::{CATALOG_BYTES_MAX, Catalog, REGISTRY_BYTES_MAX};
pub use service_table::{Entry, Service, ServiceTable};
pub use view::{Revisions, View};
