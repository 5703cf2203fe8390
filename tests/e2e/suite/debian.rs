//! The Debian package on machines with systemd, following `deploy/debian/README.md`.

use crate::deployment::{Target, extract_previous};
use harness::grpc::{self, by_grpc};
use harness::load::Load;
use harness::machines::Machine;
use harness::poll::{ensure, until};
use harness::release::{FEATURE_LEVEL, Release, previous_program};
use harness::{Res, binary, cli};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const ADDRESSES: [u8; 3] = [21, 22, 23];
const WRITERS: usize = 4;
const KEYS: u64 = 50;
const SETTLES_WITHIN: Duration = Duration::from_secs(20);

/// Gives the service's next process a data directory.
const DURABLE: &str = "echo KVNODE_DATA_DIR=/var/lib/kvnode >/etc/default/kvnode;";
/// Makes a new installation memory-only.
const MEMORY_ONLY: &str = "rm /etc/default/kvnode; systemctl restart kvnode";

/// Builds the package in this version, and gives its path as a machine sees it.
pub(crate) fn build(folder: &Path, version: &str) -> Res<String> {
    build_from(binary::workspace(), binary::kvnode()?, folder, version)
}

/// Builds the last release's package, as version 0.0.1.
pub(crate) fn build_previous(folder: &Path) -> Res<String> {
    extract_previous(folder)?;
    build_from(folder, &previous_program()?, folder, "0.0.1")
}

/// Builds a package with the packaging of this source tree, and this program.
fn build_from(tree: &Path, program: &Path, folder: &Path, version: &str) -> Res<String> {
    let out = Command::new(tree.join("deploy/debian/build"))
        .args([program, folder, Path::new(version)])
        // Compression would take longer than the rest of the build.
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none")
        .output()
        .map_err(|e| format!("cannot build the package: {e}"))?;
    let (path, stderr) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    let name = Path::new(path.trim()).file_name().filter(|_| out.status.success());
    name.map(|n| format!("/srv/{}", n.to_string_lossy())).ok_or_else(|| format!("no package: {stderr}"))
}

pub(crate) fn install(machine: &Machine, package: &str) -> Res<()> {
    machine.run(&["dpkg", "--install", package]).map(|_| ())
}

/// Writes the listen address and the seeds to the config file and restarts the service.
pub(crate) fn configure(machine: &Machine) -> Res<()> {
    let join: Vec<String> = ADDRESSES.iter().map(|last| format!("\"10.77.0.{last}\"")).collect();
    let text = format!("listen = \"{}\"\njoin = [{}]\n", machine.address(), join.join(", "));
    machine
        .run(&["sh", "-c", "printf %s \"$0\" >/etc/kvnode/kvnode.toml && kvnode-restart", &text])
        .map(|_| ())
}

/// The process of the service.
fn process(machine: &Machine) -> Res<String> {
    machine.run(&["systemctl", "show", "--property", "MainPID", "--value", "kvnode"])
}

fn holds(machine: &Machine, endpoint: &str) -> Res<()> {
    let read = machine.run(&["kvnode", "get", "greeting", "--endpoint", endpoint])?;
    ensure(read == "hello", || format!("{} gives {read:?}", machine.address()))
}

/// A single node keeps its data when it is upgraded, removed, and given another address. A ring keeps it when
/// all nodes stop and the first is reinstalled. Members are upgraded and purged without a failed call at the
/// others.
pub(crate) fn package() -> Res<()> {
    in_folder(on_machines)
}

pub(crate) fn in_folder(test: fn(&Path) -> Res<()>) -> Res<()> {
    let folder = binary::scratch(&format!("debian-{}", std::process::id()))?;
    let tested = test(&folder);
    std::fs::remove_dir_all(&folder).map_err(|e| format!("left behind: {}: {e}", folder.display()))?;
    tested
}

/// Starts three machines.
pub(crate) fn boot(folder: &Path) -> Res<Vec<Machine>> {
    let machines: Vec<Machine> =
        ADDRESSES.into_iter().map(|last| Machine::with_systemd(last, folder)).collect::<Res<_>>()?;
    machines.iter().try_for_each(Machine::wait_booted)?;
    Ok(machines)
}

fn on_machines(folder: &Path) -> Res<()> {
    let (old, new) = (build(folder, "0.0.1")?, build(folder, "0.0.2")?);
    let machines = boot(folder)?;
    let [first, second, third] = machines.as_slice() else { return Err("there are not three".to_owned()) };

    install(first, &old)?;
    let output = first.run(&["systemd-analyze", "verify", "kvnode.service"])?;
    ensure(output.is_empty(), || format!("systemd-analyze reports: {output}"))?;
    first.run(&["kvnode", "put", "greeting", "hello"])?;
    let before = process(first)?;
    install(first, &new)?;
    holds(first, "127.0.0.1")?;
    ensure(process(first)? != before, || "the old program still runs".to_owned())?;
    shell(first, "test $(stat -L -c %a /var/lib/kvnode) = 700")?;
    shell(first, &format!("dpkg --remove kvnode; dpkg --install {new}; systemctl start kvnode"))?;
    holds(first, "127.0.0.1")?;

    configure(first)?;
    holds(first, &first.address())?;
    for machine in [second, third] {
        install(machine, &old)?;
        configure(machine)?;
    }
    let all = machines.iter().map(Machine::endpoint).collect::<Vec<_>>();
    for (machine, endpoint) in machines.iter().zip(&all) {
        until("three machines are one ring", SETTLES_WITHIN, || {
            grpc::sees_members(endpoint, 3)?;
            grpc::sees_fully_replicated(endpoint)
        })?;
        holds(machine, endpoint)?;
    }

    let nodes: Vec<Target> = all.iter().map(|endpoint| Target::at(endpoint)).collect();
    let lost = nodes[0].id()?;
    machines.iter().try_for_each(|machine| shell(machine, "systemctl stop kvnode").map(drop))?;
    first.run(&["dpkg", "--purge", "kvnode"])?;
    install(first, &new)?;
    configure(first)?;
    nodes[0].creates_no_ring()?;
    [second, third].into_iter().try_for_each(|machine| shell(machine, "systemctl start kvnode").map(drop))?;
    nodes[1].remove(&lost)?;
    nodes.iter().try_for_each(Target::wait_durable_with_greeting)?;

    let connect = by_grpc();
    let load = Load::start("upgrade", &connect, &[all[0].clone()], WRITERS, KEYS);
    install(second, &new)?;
    until("the upgraded node is back", SETTLES_WITHIN, || grpc::sees_fully_replicated(&all[0]))?;
    third.run(&["dpkg", "--purge", "kvnode"])?;
    until("the removed node has left", SETTLES_WITHIN, || grpc::sees_members(&all[0], 2))?;
    let mut report = load.finish()?;
    ensure(report.failures.is_empty(), || {
        format!("{} calls failed, the first: {:?}", report.failures.len(), report.failures.first())
    })?;
    report.verify(&connect, &all[..2])?;
    let status = cli::json(&["status", "--endpoint", &all[0]])?;
    ensure(status["members_lost"] == 0, || format!("a node is reported as lost: {status}"))?;
    // The machine also has a copy of this one's container images.
    let left =
        third.run(&["find", "/etc", "/var/lib", "-name", "kvnode*", "!", "-path", "/var/lib/docker/*"])?;
    ensure(left.is_empty(), || format!("the purge has left {left}"))
}

/// Both services may bind the port of DNS. An upgrade restarts the agent but no node that was disabled, and a
/// purge leaves nothing.
pub(crate) fn agent() -> Res<()> {
    in_folder(|folder| {
        let (old, new) = (build(folder, "0.0.1")?, build(folder, "0.0.2")?);
        let machine = &Machine::with_systemd(21, folder)?;
        machine.wait_booted()?;
        install(machine, &old)?;
        let output = shell(machine, "systemd-analyze verify kvnode-agent.service")?;
        ensure(output.is_empty(), || format!("systemd-analyze reports: {output}"))?;
        shell(machine, "echo KVNODE_DNS_LISTEN=127.0.0.2 >>/etc/default/kvnode; systemctl restart kvnode")?;
        shell(
            machine,
            "sed -i 's/^#AGENT_FLAGS/AGENT_FLAGS/' /etc/default/kvnode-agent; systemctl enable --now kvnode-agent",
        )?;
        until("both resolve a service", SETTLES_WITHIN, || {
            shell(machine, "kvnode put web/10.2.1.7:80 '' --collection services")?;
            shell(
                machine,
                "for n in 1 2; do dig +short @127.0.0.$n web.service.kvnode | grep -x 10.2.1.7; done",
            )
        })?;

        let agent =
            || shell(machine, "systemctl -q is-active kvnode-agent; systemctl show -P MainPID kvnode-agent");
        let before = agent()?;
        shell(machine, "systemctl disable --now kvnode")?;
        install(machine, &new)?;
        ensure(agent()? != before, || "the old agent still runs".to_owned())?;
        ensure(process(machine)? == "0", || "the upgrade has started the node".to_owned())?;
        let left = shell(machine, "cd /; dpkg --purge kvnode >/dev/null; find /etc -name 'kvnode*'")?;
        ensure(left.is_empty() && agent().is_err(), || format!("the purge has left the agent, or {left}"))
    })
}

/// The units under `deploy/systemd` save a backup of a node with certificates and a root token, and the timer
/// is scheduled. The command in the service's header makes a copy that verifies.
pub(crate) fn backup_timer() -> Res<()> {
    in_folder(|folder| {
        let package = build(folder, "0.0.1")?;
        for unit in ["kvnode-backup.service", "kvnode-backup.timer"] {
            let source = binary::workspace().join("deploy/systemd").join(unit);
            std::fs::copy(source, folder.join(unit)).map_err(|e| format!("{unit}: {e}"))?;
        }
        let machine = &Machine::with_systemd(21, folder)?;
        machine.wait_booted()?;
        install(machine, &package)?;
        shell(machine, "kvnode put greeting hello; cp /srv/kvnode-backup.* /etc/systemd/system/")?;
        shell(machine, SECURE_FOR_TIMER)?;
        let output = shell(machine, "systemd-analyze verify kvnode-backup.service kvnode-backup.timer")?;
        ensure(output.is_empty(), || format!("systemd-analyze reports: {output}"))?;
        shell(machine, "systemctl start kvnode-backup; systemctl enable --now kvnode-backup.timer")?;
        shell(machine, "systemctl list-timers | grep kvnode-backup.service")?;
        shell(machine, "test $(stat -c %a /var/lib/kvnode-backup/*) = 600")?;
        shell(
            machine,
            "grep -o 'tar --create.*' /srv/kvnode-backup.service | sh; mkdir copy; tar -xf backups.tar -C copy",
        )?;
        shell(machine, "rm /var/lib/kvnode-backup/*; kvnode backup verify copy/*.backup").map(drop)
    })
}

const SECURE_FOR_TIMER: &str = r#"
kvnode certs authority; kvnode certs node 127.0.0.1
umask 077; head -c 32 /dev/urandom | base64 >root.token
printf '%s = "/etc/kvnode/%s"\n' ca-file ca.pem cert-file node.pem key-file node-key.pem root-token-file root.token >>kvnode.toml
kvnode-restart
token=$(kvnode user add backup --read '' --administer --ca-file ca.pem --token-file root.token)
printf '%s\n' KVNODE_CA_FILE=/etc/kvnode/ca.pem "KVNODE_TOKEN=$token" >/etc/default/kvnode-backup
"#;

/// A lone memory-only node keeps its data when it gets a secret. The service sees a rotation that edits its
/// file.
pub(crate) fn moves_to_a_secret() -> Res<()> {
    in_folder(|folder| {
        let package = build(folder, "0.0.1")?;
        let machine = &Machine::with_systemd(21, folder)?;
        machine.wait_booted()?;
        install(machine, &package)?;
        shell(machine, &format!("{MEMORY_ONLY}; kvnode put config hello --collection etcd"))?;
        shell(
            machine,
            "kvnode secret new ring.secret; echo 'secret-file = \"/etc/kvnode/ring.secret\"' >>kvnode.toml",
        )?;
        let read = format!("{READ} --secret-file ring.secret");
        restarts_with_data(machine, "kvnode-restart", &read)?;
        shell(machine, "export KVNODE_SECRET_FILE=ring.secret; kvnode secret promote $(kvnode secret add)")?;
        until("the node accepts the new root token", SETTLES_WITHIN, || shell(machine, &read))?;
        restarts_with_data(machine, "kvnode-restart", &read)
    })
}

pub(crate) fn shell(machine: &Machine, script: &str) -> Res<String> {
    machine.run(&["sh", "-ec", &format!("cd /etc/kvnode; exec 2>&1; {script}")])
}

/// Checks that a script fails and leaves the node's process running.
fn is_refused(machine: &Machine, script: &str, reason: &str) -> Res<()> {
    let before = process(machine)?;
    let output =
        shell(machine, script).map_or_else(Ok, |output| Err(format!("{script} succeeded: {output}")))?;
    ensure(output.contains(reason), || format!("no \"{reason}\" in: {output}"))?;
    ensure(process(machine)? == before, || format!("{script} stopped the node: {output}"))
}

/// Checks that a script replaces the node's process, and that `read` then prints "hello".
fn restarts_with_data(machine: &Machine, script: &str, read: &str) -> Res<()> {
    let before = process(machine)?;
    let output = shell(machine, script)?;
    ensure(process(machine)? != before, || format!("{script} left the old process running: {output}"))?;
    let value = shell(machine, read).map_err(|e| format!("{e}; {script} printed: {output}"))?;
    ensure(value == "hello", || format!("after {script}: {value}"))?;
    shell(machine, "test ! -e /run/kvnode-keeper-users.toml; ! systemctl is-active kvnode-keeper").map(|_| ())
}

/// Makes certificates and users, readable by root alone, and names them in the settings. No token is left for
/// the scripts.
const SECURE: &str = r#"
kvnode certs authority; kvnode certs node kv.example 127.0.0.1
kvnode user --users users.toml add app --write '' >/opt/app.token
printf '%s = "/etc/kvnode/%s"\n' ca-file ca.pem cert-file node.pem key-file node-key.pem users users.toml >>kvnode.toml
printf '%s\n' 'tls = "mutual"' 'etcd-listen = "127.0.0.1:2379"' >>kvnode.toml
"#;
const READ: &str = "kvnode get config --collection etcd";
const READ_SECURED: &str = "kvnode get config --collection etcd --token-file /opt/app.token \
    --ca-file ca.pem --cert-file node.pem --key-file node-key.pem";

/// The previous release's package is upgraded on a lone node with only etcd data: as it is installed, and
/// memory-only with TLS and users.
pub(crate) fn from_last_release() -> Res<()> {
    in_folder(|folder| {
        let old = build_previous(folder)?;
        let upgrade = format!("dpkg --install {}", build(folder, "0.0.2")?);
        let (plain, secured) = (Machine::with_systemd(21, folder)?, Machine::with_systemd(22, folder)?);
        for machine in [&plain, &secured] {
            machine.wait_booted()?;
            install(machine, &old)?;
        }
        shell(&plain, "kvnode put config hello --collection etcd")?;
        upgrade_and_roll_back(&plain, &upgrade, &format!("dpkg --install {old}"))?;
        shell(&secured, &format!("{MEMORY_ONLY}; {SECURE} kvnode-restart"))?;
        restarts_with_data(&plain, "systemctl restart kvnode", READ)?;
        status_has(&plain, &format!("\"feature_level\":{FEATURE_LEVEL}"))?;

        shell(&secured, &READ_SECURED.replace("get config", "put config hello"))?;
        restarts_with_data(&secured, &upgrade, READ_SECURED)
    })
}

fn status_has(machine: &Machine, json: &str) -> Res<()> {
    shell(machine, &format!("kvnode status -o json | grep '{json}'")).map(drop)
}

/// A durable node can go back to the old package until `upgrade finish`.
fn upgrade_and_roll_back(machine: &Machine, upgrade: &str, roll_back: &str) -> Res<()> {
    for script in [upgrade, roll_back, upgrade] {
        restarts_with_data(machine, script, READ)?;
        status_has(machine, "\"kind\":\"durable\"")?;
        status_has(machine, &format!("\"feature_level\":{}", Release::previous()?.feature_level))?;
    }
    shell(machine, "kvnode upgrade finish").map(drop)
}

/// A lone memory-only node is switched to mutual TLS and users, and keeps its data through every script.
pub(crate) fn secured() -> Res<()> {
    in_folder(|folder| {
        let package = build(folder, "0.0.1")?;
        let machine = &Machine::with_systemd(21, folder)?;
        machine.wait_booted()?;
        install(machine, &package)?;
        shell(machine, MEMORY_ONLY)?;
        shell(machine, "kvnode put config hello --collection etcd")?;
        is_refused(machine, "dpkg --remove kvnode", "only node of its ring")?;
        // The temporary node must leave the Erlang port to the service.
        let erlang = "echo 'erlang-listen = \"127.0.0.1\"' >>kvnode.toml; kvnode-restart";
        restarts_with_data(machine, &format!("{erlang}; sed -i /^erlang-listen/d kvnode.toml"), READ)?;
        restarts_with_data(machine, &format!("{SECURE} kvnode-restart"), READ_SECURED)?;
        shell(machine, "test \"$(stat -c %a node-key.pem users.toml ca-key.pem | xargs)\" = '640 640 600'")?;
        is_refused(machine, "dpkg --remove kvnode", "only node of its ring")?;
        restarts_with_data(machine, &format!("{} kvnode-restart", listen(machine)), READ_SECURED)?;

        // The running service sees a change of the file.
        shell(machine, "kvnode user --users users.toml add scripts --administer >token")?;
        until("the new token is accepted", SETTLES_WITHIN, || {
            shell(
                machine,
                "kvnode status --local=$(systemctl show -p MainPID --value kvnode) --token-file token",
            )
        })?;
        restarts_with_data(machine, "kvnode-restart", READ_SECURED)?;

        // Scripts that cannot ask the node leave it alone.
        shell(machine, "echo kvnode_wrong >token")?;
        is_refused(machine, "dpkg --remove kvnode", "cannot be asked")?;
        is_refused(machine, "kvnode-restart", "cannot ask the node")?;

        // With a second node, removal works even without a token.
        shell(machine, "rm token; cp * /srv")?;
        let second = &Machine::with_systemd(22, folder)?;
        second.wait_booted()?;
        install(second, &package)?;
        shell(second, MEMORY_ONLY)?;
        shell(second, "cp /srv/*.pem /srv/*.toml .; echo 'join = [\"10.77.0.21\"]' >>kvnode.toml")?;
        shell(second, &format!("{} kvnode-restart", listen(second)))?;
        shell(second, &format!("echo {} >/opt/app.token", shell(machine, "cat /opt/app.token")?))?;
        shell(machine, "dpkg --remove kvnode; ! systemctl is-active kvnode")?;
        let value = shell(second, READ_SECURED)?;
        ensure(value == "hello", || format!("the second node has {value}"))?;

        // A durable node restarts without a token too.
        restarts_with_data(second, &format!("{DURABLE} kvnode-restart"), READ_SECURED)?;
        restarts_with_data(second, "kvnode-restart", READ_SECURED)
    })
}

/// A script that makes a machine's node reachable from the others.
fn listen(machine: &Machine) -> String {
    let lines = format!("'listen = \"{}\"' 'http-listen = \"0.0.0.0\"'", machine.address());
    format!("sed -i -E '/^(http-)?listen/d' kvnode.toml; printf '%s\\n' {lines} >>kvnode.toml;")
}
