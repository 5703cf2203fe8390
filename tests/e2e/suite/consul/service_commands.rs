//! The unmodified `consul` command on services and agents. Each call goes to the next node.

use super::site::Site;
use crate::dns::TIMEOUT;
use harness::Res;
use harness::daemon::{Daemon, output};
use harness::network::HOST;
use harness::poll::{ensure, until};
use harness::ring::NODES;

pub(crate) fn run() -> Res<()> {
    let site = Site::start(&["--collection services --read '' --write web/"])?;
    let mut node = 0;
    let mut expect = |args: &str, expected: &str| {
        node = (node + 1) % NODES;
        let printed = output(site.consul(node, &[]).args(args.split(' ')))?;
        ensure(printed.contains(expected), || {
            format!("consul {args} printed {printed:?}, without {expected:?}")
        })
    };
    let watch = Daemon::start(
        "watch",
        &mut site.consul(0, &["watch", "-type=service", "-service=web", "-passingonly=true", "cat"]),
    )?;
    let wait_watched = |is_listed: bool| {
        until(&format!("the watch lists the instance: {is_listed}"), TIMEOUT, || {
            let log = watch.log();
            let last = log.lines().last().unwrap_or_default();
            ensure(if is_listed { last.contains("web-1") } else { last == "[]" }, || log.clone())
        })
    };
    (0..NODES).try_for_each(|member| expect("members", &site.ring.ip(member).to_string()))?;
    expect("info", "server = true")?;
    expect("catalog datacenters", "dc1")?;
    wait_watched(false)?;

    expect("services register -name=web -id=web-1 -port=80 -tag=blue -meta=a=b", "Registered")?;
    let refused = expect("services register -name=db", "");
    ensure(refused.as_ref().is_err_and(|e| e.contains("403")), || format!("another service: {refused:?}"))?;
    let with_sidecar = r#"{"name": "web", "connect": {"sidecar_service": {}}}"#;
    let refused = site.call("agent/service/register", &["-X", "PUT", "-d", with_sidecar]);
    ensure(refused.as_ref().is_err_and(|e| e.contains("501") && e.contains("mesh")), || {
        format!("a sidecar: {refused:?}")
    })?;
    wait_watched(true)?;
    expect("catalog services -tags", "blue")?;
    expect("catalog nodes -service=web", &HOST.to_string())?;
    expect(&format!("catalog services -node={HOST}"), "web")?;

    expect("maint -enable -service=web-1 -reason=repairs", "enabled")?;
    expect("maint", "repairs")?;
    expect("watch -type=checks -state=critical", "_service_maintenance:web-1")?;
    wait_watched(false)?;
    expect("maint -disable -service=web-1", "disabled")?;
    wait_watched(true)?;
    expect("services deregister -id=web-1", "Deregistered")?;
    wait_watched(false)
}
