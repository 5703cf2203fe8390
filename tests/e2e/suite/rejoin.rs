//! A first node that is restarted with its original settings rejoins its ring and never reports an existing
//! key as missing.

use harness::address::loopback;
use harness::grpc::Grpc;
use harness::http::{get, post};
use harness::poll::{ensure, until};
use harness::{Res, Ring, cli};
use std::net::TcpStream;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(30);

/// With `KVNODE_CREATE=true` left on, and without any join address.
pub(crate) fn a_restarted_first_node() -> Res<()> {
    let first = loopback(2);
    let peer = loopback(3).to_string();
    let create = [("KVNODE_CREATE", "true")];
    let mut node = Ring::single(first).flags(&["--join", &peer]).env(&create).start_node()?;
    let others = [Ring::single(loopback(3)).join(&[first])?, Ring::single(loopback(4)).join(&[first])?];
    until("a write", WITHIN, || cli::put(&node.endpoint(), "key", "kept"))?;
    for (flags, env) in [(&["--join", &peer][..], &create[..]), (&["--join", ""], &create), (&[], &[])] {
        for n in others.iter().chain([&node]) {
            n.wait_members(3, WITHIN)?;
            n.wait_fully_replicated()?;
        }
        node.kill()?;
        node = Ring::single(first).flags(flags).env(env).spawn_node(0)?;
        let value = until("a read", WITHIN, || Grpc::new(&node.endpoint())?.value("key"))?;
        let is_own_ring = node.log().contains("creator");
        ensure(value.is_some() && !is_own_ring, || format!("{flags:?}, {env:?}: {}", node.log()))?;
    }
    Ok(())
}

/// Each interface is the first to be used, once, as soon as the port is open.
pub(crate) fn early_clients() -> Res<()> {
    let ip = loopback(2);
    for interface in ["etcd", "readyz", "status", "put"] {
        let node = Ring::single(ip).spawn_node(0)?;
        let at = node.client_addr();
        until("the port is open", WITHIN, || TcpStream::connect(at).map_err(|e| e.to_string()))?;
        let is_ok = |(status, body): (u16, String)| ensure(status == 200, || format!("{interface}: {body}"));
        match interface {
            "etcd" => is_ok(post(at, "/v3/kv/put", r#"{"key":"aw==","value":"dg=="}"#)?)?,
            "readyz" => is_ok(get(at, "/readyz")?)?,
            "status" => {
                let status = Grpc::new(&node.endpoint())?.status()?;
                ensure(status.findings.is_empty(), || format!("{status:?}"))?;
            }
            _ => cli::put(&node.endpoint(), "key", "value")?,
        }
        node.kill()?;
    }
    Ok(())
}
