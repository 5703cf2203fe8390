//! Rejects a request in the error format of its protocol.

use super::router::is_grpc;
use super::{ClientBody, request_drain, pages};
use crate::dashboard::Dashboard;
use crate::error::Report;
use crate::grpc::Problem;
use crate::jsonrpc;
use http::Request;
use http::Response;
use tonic::Status;
use tonic::body::Body;

/// Responds with `report`, without processing `request` any further.
pub(super) fn refuse(request: Request<ClientBody>, report: Report) -> Response<Body> {
    let path = request.uri().path();
    let answer = if is_grpc(&request) {
        Status::from(Problem::from(report)).into_http()
    } else if scalaris::Page::at(path).is_some() {
        jsonrpc::refused(&report)
    } else if Dashboard::serves(path) {
        Dashboard::refusal(path, &report)
    } else {
        pages::problem(&report)
    };
    lingering(answer, request.into_body())
}
