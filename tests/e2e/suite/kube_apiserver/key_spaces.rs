//! Four control planes on one ring: three bound to key spaces by their certificates, and one that keeps its
//! events and leases apart through bound listeners.

use super::server::{self, Api, ApiServer, Read, START_TIMEOUT, TIMEOUT, USER};
use super::workload::{CONFIG_MAPS, History, Workload};
use harness::daemon::output;
use harness::poll::{ensure, until};
use harness::ring::secured::{CA_FILE, Certificate};
use harness::{Res, Ring, binary};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

/// The first is the one that is filled, compacted, restored and deleted.
const TENANTS: [&str; 3] = ["red", "green", "blue"];
const VICTIM: &str = TENANTS[0];
/// The resources that the fourth control plane keeps apart, with their listeners' ports and key spaces.
const OVERRIDES: [(&str, u16, &str); 2] =
    [("/events", 2381, "events"), ("coordination.k8s.io/leases", 2382, "leases")];
const WRITE_PAUSE: Duration = Duration::from_millis(250);
const FILLER_BYTES: usize = 200_000;

struct ControlPlane {
    /// Its user and certificate.
    name: &'static str,
    api: Api,
    server: ApiServer,
}

impl ControlPlane {
    fn start(ring: &Ring, name: &'static str, port: u16, flags: &[String]) -> Res<ControlPlane> {
        // Only the test compacts, so that it can tell whose history is gone.
        let flags = [flags, &["--etcd-compaction-interval=0".to_owned()]].concat();
        let api = Api { port };
        let server = ApiServer::start_as(api, name, &ring.endpoints(), &flags, START_TIMEOUT)?;
        let plane = ControlPlane { name, api, server };
        plane.create(&format!("of-{name}"), "")?;
        Ok(plane)
    }

    fn create(&self, name: &str, text: &str) -> Res<Value> {
        let object = json!({ "metadata": { "name": name }, "data": { "text": text } });
        self.api.call("POST", CONFIG_MAPS, Some(&object), TIMEOUT)
    }

    fn delete(&self, name: &str) -> Res<Value> {
        self.api.call("DELETE", &format!("{CONFIG_MAPS}/{name}"), None, TIMEOUT)
    }

    fn wait_cached(&self, name: &str, expected: bool) -> Res<()> {
        until(&format!("the watch cache agrees about {name}"), TIMEOUT, || {
            let names = self.api.list(CONFIG_MAPS, Read::Cached)?.names;
            ensure(names.contains(name) == expected, || format!("it has {names:?}"))
        })
    }
}

/// Runs etcdctl with a user's certificate.
fn etcdctl(endpoint: &str, user: &str, args: &[&str]) -> Res<String> {
    let Certificate { cert_file, key_file } = Certificate::named(user);
    let mut command = Command::new("etcdctl");
    command.env("no_proxy", "*").args([
        "--endpoints",
        &format!("https://{endpoint}"),
        "--command-timeout",
        "60s",
    ]);
    output(command.args(["--cacert", CA_FILE, "--cert", &cert_file, "--key", &key_file]).args(args))
}

fn version(object: &Value) -> Res<u64> {
    let version = object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok());
    version.ok_or_else(|| format!("{object} has no resource version"))
}

pub(crate) fn four_control_planes() -> Res<()> {
    let listeners = OVERRIDES.map(|(_, port, name)| format!("--etcd-listen={{ip}}:{port}={name}"));
    let mut ring = Ring::namespaces(3)?.flags(&listeners.each_ref().map(String::as_str)).prepare()?;
    ring.secure()?;
    server::create_credentials(&ring)?;
    for collection in ["events", "leases"] {
        ring.grant(USER, &["--collection", collection, "--write", ""])?;
    }
    ring.start_missing()?;

    let mut planes = Vec::new();
    for (name, port) in TENANTS.into_iter().zip(6444..) {
        // The ring is running: a new tenant needs no restart.
        ring.issue_client_certificate(name)?;
        ring.add_user(name, &["--etcd-key-space", name, "--certificate", name])?;
        for endpoint in ring.endpoints() {
            until("the node knows the new user", TIMEOUT, || etcdctl(&endpoint, name, &["get", "key"]))?;
        }
        planes.push(ControlPlane::start(&ring, name, port, &[])?);
    }
    planes.push(start_with_overrides(&ring)?);
    let victim = planes.remove(0);

    let mut running = Vec::new();
    for plane in &planes {
        let first_version = version(&plane.create("first", "")?)?;
        let log_offset = plane.server.log().len();
        running.push((
            first_version,
            log_offset,
            Workload::start_at(plane.api, plane.name, TIMEOUT, WRITE_PAUSE)?,
        ));
    }
    let others_write = || running.iter().try_for_each(|(_, _, workload)| workload.wait_for_writes());
    let steps = || {
        fills_its_quota(&ring, &victim, &others_write)?;
        is_compacted(&ring, &victim).and_then(|()| others_write())?;
        is_restored(&ring, &victim).and_then(|()| others_write())
    };
    steps().map_err(|e| victim.server.explain(&e))?;
    // It would write its lease again, which recreates the key space.
    drop(victim);
    is_deleted(&ring).and_then(|()| others_write())?;

    for (plane, (first_version, log_offset, workload)) in planes.iter().zip(running) {
        noticed_nothing(&ring, plane, first_version, log_offset, workload)
            .map_err(|e| plane.server.explain(&format!("{}: {e}", plane.name)))?;
    }
    Ok(())
}

/// Starts the fourth control plane, and checks that its events and leases are in their key spaces and nowhere
/// else.
fn start_with_overrides(ring: &Ring) -> Res<ControlPlane> {
    let overrides = OVERRIDES.map(|(resource, port, _)| {
        let servers: Vec<String> =
            (0..ring.size()).map(|i| format!("https://{}:{port}", ring.ip(i))).collect();
        format!("{resource}#{}", servers.join(";"))
    });
    let flag = format!("--etcd-servers-overrides={}", overrides.join(","));
    let plane = ControlPlane::start(ring, USER, Api::DEFAULT.port, &[flag])?;
    let event =
        json!({ "metadata": { "name": "e" }, "involvedObject": { "kind": "Pod", "namespace": "default" } });
    plane.api.call("POST", "/api/v1/namespaces/default/events", Some(&event), TIMEOUT)?;
    let lease = json!({ "metadata": { "name": "l" } });
    plane.api.call(
        "POST",
        "/apis/coordination.k8s.io/v1/namespaces/default/leases",
        Some(&lease),
        TIMEOUT,
    )?;

    let keys = |endpoint: &str| etcdctl(endpoint, USER, &["get", "", "--from-key", "--keys-only"]);
    let main = keys(&ring.endpoint(0))?;
    ensure(main.contains(&format!("/registry/configmaps/default/of-{USER}")), || format!("etcd has {main}"))?;
    for (_, port, name) in OVERRIDES {
        let (own, prefix) = (keys(&format!("{}:{port}", ring.ip(1)))?, format!("/registry/{name}/"));
        ensure(own.contains(&format!("{prefix}default/")), || format!("{name} has {own}"))?;
        ensure(!main.contains(&prefix) && !own.contains("/configmaps/"), || {
            format!("{name} is mixed with etcd")
        })?;
    }
    Ok(plane)
}

fn fills_its_quota(ring: &Ring, victim: &ControlPlane, others_write: &dyn Fn() -> Res<()>) -> Res<()> {
    ring.administer(&["collection", "quota", VICTIM, "2MiB"])?;
    let filler = "x".repeat(FILLER_BYTES);
    let attempts = (0..20).map(|number| (number, victim.create(&format!("filler-{number}"), &filler)));
    let refused = attempts.filter_map(|(number, result)| Some((number, result.err()?))).next();
    let (stored, error) = refused.ok_or("twice its quota was accepted")?;
    ensure(stored > 0 && error.contains("database space exceeded"), || {
        format!("after {stored} objects: {error}")
    })?;
    for tenant in TENANTS {
        let alarms = etcdctl(&ring.endpoint(1), tenant, &["alarm", "list"])?;
        ensure(alarms.contains("NOSPACE") == (tenant == VICTIM), || {
            format!("{tenant} has the alarms {alarms:?}")
        })?;
    }
    others_write()?;
    (0..stored).try_for_each(|number| victim.delete(&format!("filler-{number}")).map(drop))?;
    println!("{VICTIM} reached its quota after {stored} objects");
    victim.create("room-again", "").map(drop)
}

fn is_compacted(ring: &Ring, victim: &ControlPlane) -> Res<()> {
    let old = version(&victim.create("before-compaction", "")?)?;
    let new = version(&victim.create("at-compaction", "")?)?;
    etcdctl(&ring.endpoint(0), VICTIM, &["compact", &new.to_string()])?;
    let read = etcdctl(&ring.endpoint(0), VICTIM, &["get", "key", &format!("--rev={old}")]);
    ensure(read.as_ref().is_err_and(|e| e.contains("has been compacted")), || {
        format!("an old read gave {read:?}")
    })
}

/// Its kube-apiserver keeps running.
fn is_restored(ring: &Ring, victim: &ControlPlane) -> Res<()> {
    let saved = victim.create("saved", "precious")?;
    let file = binary::scratch("backups")?.join("red.backup").to_string_lossy().into_owned();
    println!("{}", ring.administer(&["backup", "--collection", VICTIM, &file])?);
    victim.delete("saved")?;
    let lost = victim.create("lost", "")?;
    victim.wait_cached("lost", true).and_then(|()| victim.wait_cached("saved", false))?;

    println!("{}", ring.administer(&["restore", &file, "--collection", VICTIM, "--overwrite"])?);
    victim.wait_cached("saved", true).and_then(|()| victim.wait_cached("lost", false))?;
    let found = victim.api.call("GET", &format!("{CONFIG_MAPS}/saved"), None, TIMEOUT)?;
    let is_same = found["data"] == saved["data"] && found["metadata"]["uid"] == saved["metadata"]["uid"];
    ensure(is_same && version(&found)? > version(&lost)?, || format!("{saved} became {found} after {lost}"))?;
    victim.create("after-restore", "")?;
    victim.wait_cached("after-restore", true)
}

fn is_deleted(ring: &Ring) -> Res<()> {
    ring.administer(&["collection", "delete", VICTIM, "--yes"])?;
    let keys = etcdctl(&ring.endpoint(2), VICTIM, &["get", "", "--from-key", "--keys-only"])?;
    ensure(keys.is_empty(), || format!("{VICTIM} still has {keys}"))?;
    let list = ring.administer(&["collection", "list"])?;
    println!("{list}");
    let is_listed = |name: &str| list.lines().any(|line| line.split_whitespace().next() == Some(name));
    let are_kept = ["green", "blue", "etcd", "events", "leases"].into_iter().all(is_listed);
    ensure(are_kept && !is_listed(VICTIM), || format!("the list is {list}"))
}

fn noticed_nothing(
    ring: &Ring,
    plane: &ControlPlane,
    first_version: u64,
    log_offset: usize,
    workload: Workload,
) -> Res<()> {
    let mut history = History::default();
    let report = workload.finish(&mut history)?;
    println!("{}: {report}", plane.name);
    ensure(report.failures.is_empty(), || format!("calls failed: {:?}", report.failures))?;
    ensure(!report.watch_ended, || "the API watch ended".to_owned())?;
    let errors = plane.server.storage_errors(log_offset);
    ensure(errors.is_empty(), || format!("{} errors were logged, first: {}", errors.len(), errors[0]))?;
    history.verify_at(plane.api)?;
    let is_own = |name: &&String| name.contains(plane.name) || *name == "first";
    let names = plane.api.list(CONFIG_MAPS, Read::Consistent)?.names;
    ensure(names.iter().all(|name| is_own(&name)), || format!("it lists foreign objects: {names:?}"))?;
    etcdctl(&ring.endpoint(0), plane.name, &["get", "key", &format!("--rev={first_version}")]).map(drop)
}
