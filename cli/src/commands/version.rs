//! `version`.

use crate::output::{Output, rows};
use serde_json::json;

/// The program and API versions.
pub(super) fn run() -> Output {
    let version = env!("CARGO_PKG_VERSION");
    let api = "kvnode.v1";
    let table = rows(&["VERSION", "API"], vec![vec![version.to_owned(), api.to_owned()]]);
    Output::new(format!("kvnode {version}"), json!({ "version": version, "api": api }), table)
}
