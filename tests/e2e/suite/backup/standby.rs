//! A standby of a versioned bucket that it may only read.

use super::protected::{Minio, PASSWORD, ROOT};
use super::scheduled::{eventually, kvnode};
use super::text;
use harness::address::address;
use harness::poll::ensure;
use harness::{Res, Ring, cli, grpc};
use serde_json::json;
use std::time::{Duration, Instant};

const DESTINATION: &str = "s3://versioned/ring";

/// An idle source renews its sign of life, so the lag stays low although no link is added.
pub(crate) fn read_only() -> Res<()> {
    let minio = Minio::start()?;
    minio.mc("mb --with-versioning test/versioned")?;
    let allowed = json!({
        "Effect": "Allow", "Action": ["s3:ListBucket", "s3:GetObject"],
        "Resource": ["arn:aws:s3:::versioned", "arn:aws:s3:::versioned/*"],
    });
    let policy = json!({ "Version": "2012-10-17", "Statement": [allowed] });
    std::fs::write(minio.folder.join("policy.json"), policy.to_string()).map_err(text)?;
    minio.mc("admin policy create test reading policy.json")?;
    minio.mc(&format!("admin user add test reader {PASSWORD}"))?;
    minio.mc("admin policy attach test reading --user reader")?;

    let source = Ring::single(address()).flags(&["--backup-to", DESTINATION, "--backup-every", "1s"]);
    let source = source.env(&minio.env(ROOT)).start_node()?;
    let standby = Ring::single(address())
        .flags(&["--standby-of", DESTINATION])
        .env(&minio.env("reader"))
        .start_node()?;
    let point_after = |since: Instant| {
        eventually("the standby is current", || {
            let (elapsed, state) =
                (since.elapsed(), grpc::status(&standby.endpoint())?.standby.unwrap_or_default());
            let is_current = state.lag_ms.is_some_and(|lag_ms| Duration::from_millis(lag_ms) < elapsed);
            ensure(is_current, || format!("{state:?}")).map(|()| state.point)
        })
    };
    for value in ["in the base", "in a delta"] {
        cli::put(&source.endpoint(), "k", value)?;
        point_after(Instant::now())?;
    }
    let [first, second] = [point_after(Instant::now())?, point_after(Instant::now())?];
    ensure(first == second, || format!("the idle source has saved {second} after {first}"))?;

    let endpoint = standby.endpoint();
    drop((source, minio));
    kvnode(&[], &["promote", "--yes", "--endpoint", &endpoint])?;
    ensure(cli::get(&endpoint, "k")? == "in a delta", || "the last write is lost".to_owned())
}
