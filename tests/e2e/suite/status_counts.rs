//! `status`, `members` and the metrics report all data, and writes that were refused.

use harness::poll::{ensure, until};
use harness::process::READY_WITHIN;
use harness::{Res, Ring, binary, cli, http};

/// Keys of a collection and leases are counted, also by the refusal that guards the last node.
pub(crate) fn collections_and_leases() -> Res<()> {
    let nodes = Ring::processes(1).start_nodes()?;
    let endpoint = nodes[0].endpoint();
    cli::json(&["put", "a", "v", "--collection", "etcd", "--endpoint", &endpoint])?;
    cli::json(&["put", "b", "v", "--collection", "jobs", "--ttl", "1h", "--endpoint", &endpoint])?;
    let status = cli::json(&["status", "--endpoint", &endpoint])?;
    ensure(status["keys"] == 2 && status["leases"] == 1, || format!("status: {status}"))?;
    let members = cli::json(&["members", "--endpoint", &endpoint])?;
    ensure(members["members"][0]["keys"] == 2, || format!("members: {members}"))?;
    let (_, metrics) = http::get(nodes[0].client_addr(), "/metrics")?;
    for line in ["kvnode_keys 2", "kvnode_leases 1"] {
        ensure(metrics.lines().any(|l| l == line), || format!("no \"{line}\" in:\n{metrics}"))?;
    }
    let left = cli::run(&["leave", "--endpoint", &endpoint])?;
    ensure(left.stderr.contains("2 keys and 1 lease"), || format!("leave: {left:?}"))
}

/// Writes are refused well below `--max-memory`, and `status` says so.
pub(crate) fn refused_writes() -> Res<()> {
    let nodes = Ring::processes(1).env(&[("KVNODE_MAX_MEMORY", "20MiB")]).start_nodes()?;
    let endpoint = nodes[0].endpoint();
    let file = binary::scratch("values")?.join("200k");
    std::fs::write(&file, vec![b'v'; 200_000]).map_err(|e| format!("{}: {e}", file.display()))?;
    let put = |i: usize| {
        cli::run(&["put", &format!("k{i}"), "--file", &file.to_string_lossy(), "--endpoint", &endpoint])
    };
    let refused = (0..200).map(put).find(|out| !matches!(out, Ok(out) if out.code == Some(0)));
    let refused = refused.ok_or("40 MB fit into 20 MiB")??;
    until("the refusal is a finding", READY_WITHIN, || {
        let status = cli::run(&["status", "--endpoint", &endpoint])?;
        let is_reported = status.stdout.lines().any(|l| l.starts_with("finding:") && l.contains("refused"));
        ensure(status.code == Some(8) && is_reported, || format!("after {refused:?}: {status:?}"))
    })
}
