//! kube-apiserver moves from etcd to a ring with `kvnode copy --follow`.

use super::secured_ring;
use super::server::{ApiServer, START_TIMEOUT, TIMEOUT, call, curl};
use super::workload::{CONFIG_MAPS, History, Workload};
use crate::copy_from_etcd::programs::Follower;
use harness::daemon::output;
use harness::network::HOST;
use harness::poll::ensure;
use harness::ring::secured::{CA_FILE, Certificate};
use harness::{Etcd, Res};
use serde_json::{Value, json};

const EVENTS: &str = "/api/v1/namespaces/default/events";

fn version(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Objects keep their contents and UIDs, resource versions only grow, and a watch from before the move gets a
/// compaction error.
pub(crate) fn from_etcd() -> Res<()> {
    let mut ring = secured_ring()?;
    ring.start_missing()?;
    let token = ring.add_user("copier", &["--collection", "etcd", "--write", "", "--administer"])?;
    ring.issue_host_certificate("etcd")?;
    ring.issue_client_certificate("copier")?;
    let (serving, client) = (Certificate::named("etcd"), Certificate::named("copier"));
    let tls =
        ["--cert-file", &serving.cert_file, "--key-file", &serving.key_file, "--trusted-ca-file", CA_FILE];
    let etcd = Etcd::start(&[HOST], &[&tls[..], &["--client-cert-auth"]].concat())?;
    let server = ApiServer::start_on(&[etcd.endpoint(0)], START_TIMEOUT)?;
    let map = json!({ "metadata": { "name": "settings" }, "data": { "colour": "blue" } });
    // An event has a lease.
    let event = json!({ "metadata": { "name": "moving" }, "involvedObject": { "namespace": "default" } });
    let objects = [
        (format!("{CONFIG_MAPS}/settings"), call("POST", CONFIG_MAPS, Some(&map), TIMEOUT)?),
        (format!("{EVENTS}/moving"), call("POST", EVENTS, Some(&event), TIMEOUT)?),
    ];

    let history = &mut History::default();
    let workload = Workload::start("before", TIMEOUT)?;
    let (from, to) = (format!("etcd://{}", etcd.endpoint(0)), ring.endpoints().join(","));
    let ends =
        ["--from", &from, "--to", &to, "--ca-file", CA_FILE, "--token", &token, "--from-ca-file", CA_FILE];
    let identity = ["--from-cert-file", &client.cert_file, "--from-key-file", &client.key_file];
    let copy = Follower::start(&[&ends[..], &identity].concat())?;
    workload.wait_for_writes()?;
    println!("on etcd: {}", workload.finish(history)?);
    let last = version(&call("GET", CONFIG_MAPS, None, TIMEOUT)?);
    drop(server);
    println!("{}", copy.cut_over()?);
    drop(etcd);

    let server = ApiServer::start(&ring)?;
    let mut check = || {
        history.verify()?;
        for (path, before) in &objects {
            let mut after = call("GET", path, None, TIMEOUT)?;
            ensure(version(&after) > version(before), || format!("{before} has become {after}"))?;
            after["metadata"]["resourceVersion"] = before["metadata"]["resourceVersion"].clone();
            ensure(after == *before, || format!("{before} has become {after}"))?;
        }
        let stale = call("PUT", &objects[0].0, Some(&objects[0].1), TIMEOUT).err().unwrap_or_default();
        ensure(stale.contains("Conflict"), || format!("an update with etcd's version got {stale:?}"))?;
        let watch =
            output(&mut curl(&format!("{CONFIG_MAPS}?watch=true&timeoutSeconds=30&resourceVersion={last}")))?;
        ensure(watch.contains("\"code\":410"), || format!("a watch from etcd's revision got {watch:?}"))?;
        let workload = Workload::start("after", TIMEOUT)?;
        workload.wait_for_writes()?;
        let report = workload.finish(history)?;
        ensure(report.failures.is_empty() && !report.watch_ended, || format!("on the ring: {report}"))?;
        history.verify()
    };
    check().map_err(|e| server.explain(&e))
}
