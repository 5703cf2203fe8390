//! The production files under `deploy/`. Each ring gets a user and a key, loses its volumes, and is restored
//! from S3.

use crate::containers::COMPOSED;
use crate::deployment::{SETTLES_WITHIN, Target};
use crate::multi_host::{Site, file};
use harness::address::loopback;
use harness::binary::{empty_scratch, scratch, workspace};
use harness::daemon::output;
use harness::docker::{Composed, Image};
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::python::{self, MANIFESTS};
use harness::s3::S3;
use harness::{Res, cli, network};
use serde_json::Value;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

const DESTINATION: &str = "s3://backups/ring";
const IMAGE_USER: u32 = 65532;

fn write(path: &Path, text: &str) -> Res<()> {
    std::fs::write(path, text).map_err(|e| format!("cannot write {}: {e}", path.display()))
}

fn succeeds(args: &[&str], env: &[(&str, &str)]) -> Res<String> {
    let out = cli::run_with(args, env)?;
    ensure(out.code == Some(0), || format!("{args:?} gave {out:?}"))?;
    Ok(out.stdout)
}

/// Creates `ring.secret` in `folder`, and returns its path.
fn create_secret(folder: &Path) -> Res<String> {
    let path = folder.join("ring.secret").to_string_lossy().into_owned();
    succeeds(&["secret", "new", &path], &[])?;
    Ok(path)
}

fn create_secret_for_image(folder: &Path) -> Res<String> {
    let path = create_secret(folder)?;
    std::os::unix::fs::chown(&path, Some(IMAGE_USER), None).map_err(|e| format!("{path}: {e}"))?;
    Ok(path)
}

/// What outlasts a ring: its secret and its bucket, and the address of one node.
struct Operator {
    secret_file: String,
    s3: S3,
    endpoint: String,
}

impl Operator {
    fn backup_env(&self, awaits_restore: bool) -> Vec<(&str, &str)> {
        let mut env = self.s3.env().to_vec();
        env.push(("KVNODE_BACKUP_TO", DESTINATION));
        env.extend(awaits_restore.then_some(("KVNODE_AWAIT_RESTORE", "true")));
        env
    }

    fn write_backup_env(&self, folder: &Path, awaits_restore: bool) -> Res<()> {
        let lines: Vec<String> =
            self.backup_env(awaits_restore).iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        write(&folder.join("backup.env"), &lines.concat())
    }

    fn run(&self, args: &[&str]) -> Res<String> {
        let mut env = self.s3.env().to_vec();
        env.extend([
            ("KVNODE_SECRET_FILE", self.secret_file.as_str()),
            ("KVNODE_ENDPOINT", self.endpoint.as_str()),
        ]);
        succeeds(args, &env)
    }

    fn root(&self) -> Target {
        Target::with(&self.endpoint, &["--secret-file", &self.secret_file])
    }

    /// Checks that a client with only the CA can verify the node under `name`, and is asked to log in.
    fn check_login_at(&self, name: &str) -> Res<()> {
        let ca = scratch("client")?.join("ca.pem");
        write(&ca, &self.run(&["secret", "ca"])?)?;
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "--max-time",
            "30",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "--cacert",
        ])
        .arg(ca);
        curl.args(["--connect-to", &format!("::{}", self.endpoint), &format!("https://{name}/events")]);
        let status = output(&mut curl)?;
        ensure(status == "401", || format!("a client without a token gets {status}"))
    }

    /// Adds a user who writes the greeting, and asks for a backup of it. Returns that user's client.
    fn fill(&self) -> Res<Target> {
        let credential = self.run(&["user", "add", "app", "--write", "", "--credential"])?;
        let application = Target::with(&self.endpoint, &["--token", &credential]);
        until("the user writes", SETTLES_WITHIN, || application.succeeds(&["put", "greeting", "hello"]))?;
        self.run(&["backup", "--now"])?;
        let summary = self.run(&["backup", "verify", DESTINATION])?;
        ensure(summary.contains("1 plain key"), || summary.clone())?;
        Ok(application)
    }

    /// Restores the ring, and waits until it has saved a backup of its own.
    fn restore(&self, application: &Target) -> Res<()> {
        let status = self.root().status()?;
        ensure(status["awaits_restore"] == true, || format!("the new ring does not wait: {status}"))?;
        self.run(&["restore", DESTINATION])?;
        let value = until("the user reads", SETTLES_WITHIN, || application.succeeds(&["get", "greeting"]))?;
        ensure(value == "hello", || format!("the restored key is {value:?}"))?;
        let ring = status["ring"].as_str().ok_or("the status names no ring")?;
        until("the restored ring has an encrypted backup", SETTLES_WITHIN, || {
            let objects = self.s3.objects()?;
            let is_saved = objects.iter().any(|name| name.contains(ring) && name.ends_with(".backup.age"));
            ensure(is_saved, || format!("the bucket has {objects:?}"))
        })
    }
}

pub(crate) fn compose() -> Res<()> {
    const FILES: [&str; 2] = ["docker-compose.yml", "docker-compose.production.yml"];
    const UP: [&str; 3] = ["up", "--detach", "--no-build"];
    const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 2, 1, 1);
    let folder = scratch("deploy")?;
    for name in FILES {
        std::fs::copy(workspace().join("deploy").join(name), folder.join(name)).map_err(|e| e.to_string())?;
    }
    let secret_file = create_secret_for_image(&scratch("deploy/secrets")?)?;
    // The S3 server can listen on the project's network only once that exists.
    write(&folder.join("backup.env"), "")?;
    let image = Image::build()?;
    let ring = Composed::start(&image, &folder, &FILES)?;
    let operator = Operator { secret_file, s3: S3::start(GATEWAY)?, endpoint: COMPOSED[0].to_owned() };
    operator.write_backup_env(&folder, false)?;
    ring.run(&UP)?;
    operator.root().wait_fully_replicated()?;
    ["localhost", "kvnode", "node1"].into_iter().try_for_each(|name| operator.check_login_at(name))?;
    let application = operator.fill()?;

    ring.run(&["rm", "--stop", "--force"])?;
    ["data1", "data2", "data3"].into_iter().try_for_each(|volume| ring.remove_volume(volume))?;
    operator.write_backup_env(&folder, true)?;
    ring.run(&UP)?;
    operator.root().wait_fully_replicated()?;
    operator.restore(&application)?;
    operator.root().wait_durable_with_greeting()
}

/// The script `host` starts the first ring, and a stack replaces it.
pub(crate) fn hosts_and_stack() -> Res<()> {
    let (site, folder) = (Site::start()?, scratch("secrets")?);
    let (secret_file, endpoint) = (create_secret_for_image(&folder)?, site.machines[0].endpoint());
    let operator = Operator { secret_file, s3: S3::start(network::HOST)?, endpoint };
    let secrets = format!("SECRETS={}", folder.display());
    operator.write_backup_env(&folder, false)?;
    site.machines.iter().try_for_each(|machine| site.host_with(machine, &[&secrets], &[]))?;
    operator.root().wait_fully_replicated()?;
    operator.check_login_at(&operator.endpoint)?;
    let application = operator.fill()?;

    for machine in &site.machines {
        machine.run(&["sh", "-ec", "docker rm --force kvnode; docker volume rm kvnode_data"])?;
    }
    operator.write_backup_env(&folder, true)?;
    let hosts = format!("HOSTS={}", site.endpoints().join(",").replace(":8000", ""));
    site.deploy(&[&file("stack.yml"), &file("stack.production.yml")], &[&secrets, &hosts])?;
    operator.root().wait_fully_replicated()?;
    operator.restore(&application)?;
    let names = [operator.endpoint.as_str(), "node", "tasks.node", "kvnode_node"];
    names.into_iter().try_for_each(|name| operator.check_login_at(name))?;
    operator.root().wait_durable_with_greeting()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A container's variables in the namespace `shop`. As in Kubernetes, a value can refer only to the variables
/// before it.
fn pod_variables(container: &Value, address: &str, secrets: &Path) -> Vec<(String, String)> {
    let mut variables: Vec<(String, String)> = Vec::new();
    for variable in items(&container["env"]) {
        let is_namespace = variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.namespace";
        let given = variable["value"].as_str().unwrap_or(if is_namespace { "shop" } else { address });
        let mut value = given.replace("/secrets", &secrets.to_string_lossy());
        for (name, earlier) in &variables {
            value = value.replace(&format!("$({name})"), earlier);
        }
        variables.push((variable["name"].as_str().unwrap_or_default().to_owned(), value));
    }
    variables
}

/// A process runs with the variables and probes that Kustomize gives a pod.
pub(crate) fn kubernetes() -> Res<()> {
    let script = workspace().join("tests/e2e/suite/kustomized.py");
    let overlay = workspace().join("deploy/kubernetes-production");
    let pod = python::run(&python::interpreter(MANIFESTS)?, &script, &[&overlay.to_string_lossy()])?;
    let pod: Value = serde_json::from_str(&pod).map_err(|e| format!("{e}: {pod}"))?;
    let container = &pod["containers"][0];
    ensure(container["envFrom"][0]["secretRef"]["name"] == "kvnode-backup-env", || container.to_string())?;

    let (folder, address) = (scratch("secrets")?, loopback(2).to_string());
    let (secret_file, endpoint) = (create_secret(&folder)?, format!("{address}:8000"));
    let operator = Operator { secret_file, s3: S3::start(loopback(9))?, endpoint };
    let variables = pod_variables(container, &address, &folder);
    let start = |volume: PathBuf, awaits_restore: bool| -> Res<Node> {
        let volume = volume.to_string_lossy().into_owned();
        let mut env = operator.backup_env(awaits_restore);
        env.extend(variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        env.extend([("JOIN_IP", address.as_str()), ("KVNODE_DATA_DIR", volume.as_str())]);
        let node = Node::spawn_without_listen(loopback(2), &[], &env)?;
        for probe in ["readinessProbe", "livenessProbe"] {
            let words: Vec<&str> =
                items(&container[probe]["exec"]["command"]).filter_map(Value::as_str).collect();
            until(probe, SETTLES_WITHIN, || succeeds(&words[1..], &env))?;
        }
        Ok(node)
    };
    let lost = start(empty_scratch("lost-volume")?, false)?;
    for name in ["kvnode.shop.svc", "kvnode-ring", "kvnode-ring.shop.svc.cluster.local"] {
        operator.check_login_at(name)?;
    }
    let application = operator.fill()?;
    drop(lost);
    let _node = start(empty_scratch("new-volume")?, true)?;
    operator.restore(&application)
}
