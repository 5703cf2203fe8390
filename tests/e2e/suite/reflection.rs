//! A client that has never seen the interface definitions.

use harness::python::{GRPC, interpreter, run};
use harness::{Res, Ring, binary};

/// Python learns messages and services by reflection, writes at one node and reads at the others.
pub(crate) fn learns() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let endpoints: Vec<String> = nodes.iter().map(harness::process::Node::endpoint).collect();
    let arguments: Vec<&str> = endpoints.iter().map(String::as_str).collect();
    let script = binary::workspace().join("tests/e2e/suite").join("reflection.py");
    print!("{}", run(&interpreter(GRPC)?, &script, &arguments)?);
    Ok(())
}
