//! Gives a ring a past before its test begins, because what works in a new ring can fail with large revisions
//! or replayed state.
//!
//! Durable nodes without the test's settings go through that past at the ring's addresses, and delete their
//! keys again. The test's own nodes then start from their data directories. So the ring is durable and has no
//! keys, whatever TLS or login it requires.

use super::Builder;
use crate::address::address;
use crate::place::Place;
use crate::poll::{ensure, until};
use crate::process::without_settings;
use crate::release::{FEATURE_LEVEL, previous_program};
use crate::ring::Ring;
use crate::{Res, http};
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// The variable that selects the history of the integration tests' rings.
const VARIABLE: &str = "WIRE_TEST_RING_HISTORY";
/// The collections of the foreign protocols.
const COLLECTIONS: [&str; 4] = ["etcd", "consul", "services", "kvnode/registry"];
const KEY: &str = "from the past";

/// What has happened to a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// It was loaded from the backup of another ring.
    Restored,
    /// All its partitions lost their quorum, and were recovered by force.
    Salvaged,
    /// The previous release created it, and its upgrade is finished.
    Upgraded,
    /// All its nodes were killed at once.
    Restarted,
}

impl History {
    /// The history that `WIRE_TEST_RING_HISTORY` names, if that is set.
    pub fn selected() -> Res<Option<History>> {
        let Ok(name) = std::env::var(VARIABLE) else { return Ok(None) };
        Ok(Some(match name.as_str() {
            "restored" => History::Restored,
            "salvaged" => History::Salvaged,
            "upgraded" => History::Upgraded,
            "restarted" => History::Restarted,
            _ => {
                return Err(format!(
                    "{VARIABLE} is {name:?}, and not restored, salvaged, upgraded or restarted"
                ));
            }
        }))
    }

    /// Leaves the data directories of such a ring in `data`, where `plan` puts them.
    pub(super) fn enact(self, plan: &Builder, data: &Path) -> Res<()> {
        let mut ring = match self {
            History::Restored => restored(plan, data)?,
            History::Salvaged => salvaged(plan, data)?,
            History::Upgraded => upgraded(plan)?,
            History::Restarted => with_keys(plan)?,
        };
        delete_keys(&ring)?;
        ring.kill_all()
    }
}

fn call(ring: &Ring, method: &str, body: &serde_json::Value) -> Res<()> {
    let (status, text) =
        http::post(ring.node(0)?.client_addr(), &format!("/kvnode/v1/{method}"), &body.to_string())?;
    ensure(status == 200, || format!("{method} {body}: {status} {text}"))
}

/// Runs a command of the ring's own program at its first node, and returns the output.
fn run(ring: &Ring, args: &[&str]) -> Res<String> {
    let mut command = ring.plan.program_command(0)?;
    command.args(args).args(["--endpoint", &ring.endpoint(0), "--timeout", "30s"]);
    let out = command.output().map_err(|e| format!("cannot run kvnode: {e}"))?;
    // The exit code 8 only reports findings.
    ensure(matches!(out.status.code(), Some(0 | 8)), || format!("kvnode {}: {out:?}", args.join(" ")))?;
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

fn write_keys(ring: &Ring) -> Res<()> {
    let put = json!({ "key": KEY, "value": "x" });
    call(ring, "kv/put", &put)?;
    COLLECTIONS.iter().try_for_each(|collection| {
        call(ring, "collections/edit", &json!({ "collection": collection, "then": [{ "put": put }] }))
    })
}

/// Fails if the plain key has not survived.
fn delete_keys(ring: &Ring) -> Res<()> {
    call(ring, "kv/get", &json!({ "key": KEY }))?;
    call(ring, "kv/delete", &json!({ "key": KEY }))?;
    COLLECTIONS
        .iter()
        .try_for_each(|collection| run(ring, &["del", KEY, "--collection", collection]).map(drop))
}

fn with_keys(plan: &Builder) -> Res<Ring> {
    let ring = plan.start()?;
    until("the keys are written", plan.timeout, || write_keys(&ring)).map(|()| ring)
}

fn restored(plan: &Builder, data: &Path) -> Res<Ring> {
    let (mut ring, file) = (with_keys(plan)?, data.join("ring.backup").display().to_string());
    run(&ring, &["backup", &file])?;
    ring.destroy()?;
    ring.start_missing()?;
    run(&ring, &["restore", &file]).map(|_| ring)
}

/// The first node loses both its peers, and the ring's other nodes join it afterwards.
fn salvaged(plan: &Builder, data: &Path) -> Res<Ring> {
    let places = vec![plan.places[0], Place::Local(address()), Place::Local(address())];
    let mut ring = with_keys(&Builder { places, ..plan.clone() })?;
    // A salvage keeps only what the survivor has, so the keys are written again when each quorum needs it.
    ring.take(1)?.kill()?;
    until("two nodes serve", plan.timeout, || write_keys(&ring))?;
    ring.take(2)?.kill()?;
    for lost in [1, 2] {
        let address = ring.ip(lost).to_string();
        until("a lost node is removed", plan.timeout, || run(&ring, &["remove", &address, "--yes"]))?;
        let directory = data.join(format!("node{lost}"));
        std::fs::remove_dir_all(directory).map_err(|e| format!("cannot delete a lost node: {e}"))?;
    }
    let report = run(&ring, &["salvage", "--yes"])?;
    ensure(report.contains("has recovered"), || report)?;
    (ring.plan, ring.size) = (plan.clone(), plan.places.len());
    ring.nodes.resize_with(ring.size, || None);
    ring.start_missing().map(|()| ring)
}

fn upgraded(plan: &Builder) -> Res<Ring> {
    let program = previous_program()?;
    let mut ring = with_keys(&plan.clone().command(move || without_settings(Command::new(&program))))?;
    ring.plan = plan.clone();
    ring.rolling_restart()?;
    until("the upgrade is finished", plan.timeout, || {
        let report = run(&ring, &["upgrade", "finish", "-o", "json"])?;
        let level = report.parse::<serde_json::Value>().unwrap_or_default()["feature_level"].clone();
        ensure(level == FEATURE_LEVEL, || report)
    })?;
    Ok(ring)
}
