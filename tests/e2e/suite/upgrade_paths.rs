//! From the deployments of the previous release to those of this one, by the steps of the READMEs under
//! `deploy/`.
//!
//! These cases take minutes, so they run only under `cargo xtask mixed-versions`.

use crate::deployment::{Target, extract_previous};
use crate::multi_host::{Site, docker_on};
use crate::{containers, debian};
use harness::cli::by_command_line;
use harness::docker::{Composed, Image, arguments_to_build};
use harness::grpc::by_grpc;
use harness::load::Load;
use harness::machines::Machine;
use harness::poll::{ensure, until};
use harness::release::{FEATURE_LEVEL, Release, previous_program};
use harness::{Res, binary};
use std::cell::RefCell;
use std::time::Duration;

const VARIABLE: &str = "WIRE_TEST_UPGRADE_PATHS";
/// Swarm needs minutes for a rolling update, or to restore its overlay network after all machines have
/// failed.
const SWARM_WITHIN: Duration = Duration::from_mins(3);

/// Why these cases do not run, if so.
pub(crate) fn missing() -> Option<String> {
    if std::env::var_os(VARIABLE).is_none() {
        return Some("it runs under `cargo xtask mixed-versions`".to_owned());
    }
    previous_program().err()
}

/// The steps of one deployment. The upgrade returns when all three nodes have been restarted.
struct Steps<'a> {
    upgrade: &'a dyn Fn() -> Res<()>,
    restart_all_at_once: &'a dyn Fn() -> Res<()>,
}

/// Takes a running ring of the previous release through the steps, beside a client that must see no error.
fn follow(endpoints: &[String], steps: &Steps) -> Res<()> {
    let previous = Release::previous()?;
    let nodes: Vec<Target> = endpoints.iter().map(|endpoint| Target::at(endpoint)).collect();
    nodes.iter().try_for_each(|node| node.wait_fully_replicated().map(drop))?;
    nodes[0].succeeds(&["put", "greeting", "hello"])?;
    let load = Load::start("upgrade", &by_command_line(), &[endpoints.join(",")], 1, 50);
    (steps.upgrade)()?;
    for node in &nodes {
        let status = node.wait_fully_replicated()?;
        let durability = &status["durability"];
        ensure(
            durability["kind"] == "durable" && durability["feature_level"] == previous.feature_level,
            || format!("the new release alone must change neither: {status}"),
        )?;
    }
    nodes[0].succeeds(&["upgrade", "finish"])?;
    nodes.iter().try_for_each(Target::wait_durable_with_greeting)?;
    let mut report = load.finish()?;
    println!("{} writes during the upgrade", report.writes());
    ensure(report.failures.is_empty(), || {
        format!("{} calls failed, the first: {:?}", report.failures.len(), report.failures.first())
    })?;
    (steps.restart_all_at_once)()?;
    nodes.iter().try_for_each(Target::wait_durable_with_greeting)?;
    let status = nodes[0].status()?;
    ensure(status["durability"]["feature_level"] == FEATURE_LEVEL, || format!("not finished: {status}"))?;
    report.verify(&by_grpc(), endpoints)
}

pub(crate) fn compose() -> Res<()> {
    const FILE: &str = "docker-compose.yml";
    let tree = binary::scratch("previous")?;
    extract_previous(&tree)?;
    let (old, new) = (Image::build_from(&tree, &previous_program()?)?, Image::build()?);
    let folder = tree.join("deploy");
    let ring = Composed::start(&old, &folder, &[FILE])?;
    std::fs::copy(binary::workspace().join("deploy").join(FILE), folder.join(FILE))
        .map_err(|e| format!("cannot copy {FILE}: {e}"))?;
    let endpoints = containers::COMPOSED.map(str::to_owned);
    let image = [("KVNODE_IMAGE", new.name())];
    let recreate_each = || {
        for (service, endpoint) in ["node1", "node2", "node3"].into_iter().zip(&endpoints) {
            ring.run_with(&["up", "--detach", "--no-build", service], &image)?;
            Target::at(endpoint).wait_fully_replicated()?;
        }
        Ok(())
    };
    let steps = Steps {
        upgrade: &recreate_each,
        restart_all_at_once: &|| {
            ring.run(&["down"])?;
            ring.run_with(&["up", "--detach", "--no-build"], &image)
        },
    };
    follow(&endpoints, &steps)
}

pub(crate) fn package() -> Res<()> {
    debian::in_folder(|folder| {
        let (old, new) = (debian::build_previous(folder)?, debian::build(folder, "0.0.2")?);
        let machines = debian::boot(folder)?;
        let on_all = |script: &str| machines.iter().try_for_each(|m| debian::shell(m, script).map(drop));
        for machine in &machines {
            debian::install(machine, &old)?;
            debian::configure(machine)?;
        }
        let steps = Steps {
            upgrade: &|| on_all(&format!("dpkg --install {new}")),
            restart_all_at_once: &|| {
                on_all("systemctl stop kvnode").and_then(|()| on_all("systemctl start kvnode"))
            },
        };
        follow(&machines.iter().map(Machine::endpoint).collect::<Vec<_>>(), &steps)
    })
}

/// Three machines on which the previous release's `host` script has run these steps, and the folder of that
/// script.
fn previous_site(steps: &[&str]) -> Res<(Site, String)> {
    let tree = binary::scratch("previous")?;
    extract_previous(&tree)?;
    let site = Site::start_from(&tree, &previous_program()?)?;
    let files = tree.join("deploy/three-hosts").to_string_lossy().into_owned();
    let (script, folder) = (format!("{files}/host"), site.folder.to_string_lossy().into_owned());
    let hosts = format!("HOSTS={}", site.machines.iter().map(Machine::address).collect::<Vec<_>>().join(","));
    for machine in &site.machines {
        machine.run(&[&["env", &hosts, &script, &machine.address(), folder.as_str()], steps].concat())?;
    }
    Ok((site, files))
}

fn wait_ready(endpoints: &[String]) -> Res<()> {
    endpoints.iter().try_for_each(|endpoint| {
        until("the node is ready", SWARM_WITHIN, || Target::at(endpoint).succeeds(&["healthcheck"]).map(drop))
    })
}

pub(crate) fn three_hosts() -> Res<()> {
    let (site, _) = previous_site(&[])?;
    let build = arguments_to_build("kvnode")?;
    site.machines.iter().try_for_each(|machine| docker_on(machine, &build))?;
    let (endpoints, site) = (site.endpoints(), RefCell::new(site));
    let recreate_each = || {
        let site = site.borrow();
        for machine in &site.machines {
            machine.run(&["sh", "-c", "docker stop kvnode && docker rm kvnode"])?;
            site.host_with(machine, &[], &["node"])?;
            until("the node is ready", SWARM_WITHIN, || {
                machine.run(&["docker", "exec", "kvnode", "/kvnode", "healthcheck"])
            })?;
        }
        Ok(())
    };
    let steps = Steps {
        upgrade: &recreate_each,
        restart_all_at_once: &|| {
            let mut site = site.borrow_mut();
            site.power_cycle()?;
            site.machines.iter().try_for_each(|machine| site.host_with(machine, &[], &[]))?;
            wait_ready(&endpoints)
        },
    };
    follow(&endpoints, &steps)
}

pub(crate) fn stack() -> Res<()> {
    let (site, files) = previous_site(&["network", "image"])?;
    let build = arguments_to_build("kvnode:next")?;
    site.machines.iter().try_for_each(|machine| docker_on(machine, &build))?;
    site.deploy(&[&format!("{files}/stack.yml")], &[])?;
    let (endpoints, site) = (site.endpoints(), RefCell::new(site));
    let update = |flags: &[&str]| {
        let command = ["docker", "service", "update", "--detach=false", "--quiet"];
        site.borrow().machines[0].run(&[&command, flags, &["kvnode_node"]].concat()).map(drop)
    };
    let steps = Steps {
        upgrade: &|| update(&["--no-resolve-image", "--image", "kvnode:next"]),
        restart_all_at_once: &|| site.borrow_mut().power_cycle().and_then(|()| wait_ready(&endpoints)),
    };
    follow(&endpoints, &steps)
}
