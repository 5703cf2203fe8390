//! The JSON-RPC calls of the benchmarks.

use crate::VALUE_BYTES;
use crate::http1::Connection;

/// The body of a call that writes a key.
pub fn write(key: &str) -> String {
    let value = "v".repeat(VALUE_BYTES);
    format!(
        r#"{{"jsonrpc":"2.0","method":"write","params":["{key}",{{"type":"as_is","value":"{value}"}}],"id":0}}"#
    )
}

/// The body of a call that reads a key.
pub fn read(key: &str) -> String {
    format!(r#"{{"jsonrpc":"2.0","method":"read","params":["{key}"],"id":0}}"#)
}

/// Posts a call, and checks that its operation succeeded.
pub async fn call(connection: &mut Connection, body: &str) -> Result<(), String> {
    let text = connection.request("POST /api/tx.yaws", "", body).await?;
    if text.contains(r#""status":"ok""#) { Ok(()) } else { Err(text.to_owned()) }
}
