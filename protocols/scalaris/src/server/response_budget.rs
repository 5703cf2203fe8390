//! Counts the values of a response towards the node's memory budget while the response is built.
//!
//! A short request can ask for one large value many times, and JSON takes up to six bytes for each byte of a string.
//!
//! Invariant: a call's first value is not counted here, so that a node full of data still serves reads. The connection
//! counts the finished response.

use crate::envelope::Error;
use crate::json::Json;
use core::sync::atomic::{AtomicBool, Ordering};
use proto::error::ApiError;
use runtime::request_budget;

/// A result is held as text until it has been copied into the body.
const COPIES: usize = 2;

/// Reserves memory for results that take `bytes` as JSON.
pub(super) fn reserve_results(bytes: usize) -> Result<(), Error> {
    request_budget::reserve_response(COPIES * bytes).map_err(|report| ApiError::from(report).into())
}

/// The values of one call's result.
#[derive(Debug, Default)]
pub(super) struct ResponseBudget {
    has_value: AtomicBool,
}

impl ResponseBudget {
    /// Renders a result whose value is stored in `value_bytes`. These are reserved before, and what JSON adds after.
    pub(super) fn render(
        &self,
        value_bytes: usize,
        render: impl FnOnce() -> Result<Json, Error>,
    ) -> Result<Json, Error> {
        if value_bytes == 0 || !self.has_value.swap(true, Ordering::Relaxed) {
            return render();
        }
        reserve_results(value_bytes)?;
        let json = render()?;
        reserve_results(json.size().saturating_sub(value_bytes))?;
        Ok(json)
    }
}
