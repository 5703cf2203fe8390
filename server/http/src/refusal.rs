//! Rejects a request in the error format of its protocol.

use super::router::is_grpc;
use super::{ClientBody, drain_request, pages};
use crate::dashboard::Dashboard;
use crate::error::Diagnostic;
use crate::grpc::ApiError;
use crate::jsonrpc;
use http::Request;
use http::Response;
use tonic::Status;
use tonic::body::Body;

/// Responds with `report`, without processing `request` any further.
pub(super) fn refuse(request: Request<ClientBody>, report: Diagnostic) -> Response<Body> {
    let path = request.uri().path();
    let answer = if is_grpc(&request) {
        Status::from(ApiError::from(report)).into_http()
    } else if scalaris::Page::at(path).is_some() {
        jsonrpc::refused(&report)
    } else if Dashboard::serves(path) {
        Dashboard::error_response(path, &report)
    } else {
        pages::error_response(&report)
    };
    drain_request(answer, request.into_body())
}
