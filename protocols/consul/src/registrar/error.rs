//! Why a change of the registry was not made.

use errors::Diagnostic;
use formats::discovery::records::{Id, REGISTRY};
use proto::error::ApiError;
use service::collections::CollectionError;
use service::error::collection_error;
use store::Key;

/// A failed change.
#[derive(Debug)]
pub(crate) enum RegistrarError {
    /// It names an instance that is not registered.
    UnknownService(Id),
    /// It is a heartbeat for something that is no TTL check.
    NoTtlCheck(Id),
    /// Any other refusal or failure.
    Other(Box<Diagnostic>),
}

impl From<Diagnostic> for RegistrarError {
    fn from(report: Diagnostic) -> RegistrarError {
        RegistrarError::Other(Box::new(report))
    }
}

impl From<ApiError> for RegistrarError {
    fn from(error: ApiError) -> RegistrarError {
        error.diagnostic().clone().into()
    }
}

impl From<CollectionError> for RegistrarError {
    fn from(error: CollectionError) -> RegistrarError {
        collection_error(&Key::new(REGISTRY.as_bytes()), error).into()
    }
}
