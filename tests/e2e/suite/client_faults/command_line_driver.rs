//! The [driver](super::driver) of `kvnode txn`. It knows only counted transactions in one call.

use super::effects::COLLECTION;
use harness::{Res, cli};
use serde_json::Value;
use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write};

/// Like the libraries, the command must outlast a proxy that holds its commit.
const TIMEOUT: &str = "30s";

fn answer(endpoints: &str, line: &str) -> Res<String> {
    let ["count", space, "OneCall", key, _] = line.split(' ').collect::<Vec<_>>()[..] else {
        return Err(format!("'{line}' is no command"));
    };
    let (add, add_in_collection) = (format!("incr {key}"), format!("in {COLLECTION} incr {key}"));
    let mut args =
        vec!["txn", "--endpoint", endpoints, "--timeout", TIMEOUT, "-o", "json", "get other", &add];
    match space {
        "Collection" => args.extend(["--collection", COLLECTION]),
        "Mixed" => args.push(&add_in_collection),
        _ => {}
    }
    let out = cli::run(&args)?;
    if out.code == Some(0) {
        return Ok("ok".to_owned());
    }
    let report: Value = serde_json::from_str(&out.stderr).map_err(|e| format!("{out:?}: {e}"))?;
    match report["error"]["outcome"].as_str() {
        Some("not_done") => Ok(format!("not-applied {report}")),
        Some("unknown") => Ok(format!("unknown {report}")),
        _ => Err(format!("{report} has no outcome")),
    }
}

/// The thread ends with its input.
pub(super) fn spawn(endpoints: String, input: PipeReader, mut output: PipeWriter) {
    std::thread::spawn(move || {
        let mut lines = BufReader::new(input).lines().map_while(Result::ok);
        lines.try_for_each(|line| writeln!(output, "{}", answer(&endpoints, &line).unwrap_or_else(|why| why)))
    });
}
