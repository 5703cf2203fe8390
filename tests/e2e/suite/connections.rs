//! Connection handling, as a real gRPC library sees it.

use harness::process::Node;
use harness::python::{GRPC, interpreter, run};
use harness::{Res, Ring, binary};

/// grpcio balances over an `ipv4:` target, and keeps writing while the last node gets SIGTERM.
pub(crate) fn grpcio() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let endpoints = nodes.iter().map(Node::endpoint).collect::<Vec<_>>().join(",");
    let pid = nodes.last().ok_or("the ring has no node")?.pid().to_string();
    let script = binary::workspace().join("tests/e2e/suite").join("connections.py");
    print!("{}", run(&interpreter(GRPC)?, &script, &[&endpoints, &pid])?);
    Ok(())
}
