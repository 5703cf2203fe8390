//! A throw-away node for an application's tests.
//!
//! ```no_run
//! use client::Value;
//! use client::testing::DevNode;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = DevNode::start()?;
//! let kv = node.connect().await?;
//! kv.put("greeting", Value::string("hello")).await?;
//! # Ok(())
//! # }
//! ```

use crate::{Client, Error};
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// An empty, memory-only node of `kvnode dev` on free loopback ports. It ends when it is dropped, or with
/// this process.
#[derive(Debug)]
pub struct DevNode {
    process: Child,
    endpoint: String,
}

impl DevNode {
    /// Starts the program that the variable `KVNODE_PROGRAM` names, or else `kvnode` from the `PATH`. It
    /// blocks until the node serves.
    pub fn start() -> io::Result<DevNode> {
        let program = std::env::var_os("KVNODE_PROGRAM").filter(|program| !program.is_empty());
        DevNode::start_program(program.unwrap_or_else(|| "kvnode".into()))
    }

    /// Like [`DevNode::start`], with this program.
    pub fn start_program(program: impl AsRef<OsStr>) -> io::Result<DevNode> {
        let name = program.as_ref().display();
        let spawned = Command::new(&program).arg("dev").stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let process = spawned.map_err(|e| {
            io::Error::new(e.kind(), format!("cannot run {name}: {e}; install kvnode, or set KVNODE_PROGRAM"))
        })?;
        let (mut node, mut line) = (DevNode { process, endpoint: String::new() }, String::new());
        if let Some(stdout) = &mut node.process.stdout {
            BufReader::new(stdout).read_line(&mut line)?;
        }
        let endpoint = line.split_once(r#""endpoint":""#).and_then(|(_, rest)| rest.split('"').next());
        let silent = || io::Error::other(format!("'{name} dev' has printed no address"));
        node.endpoint = endpoint.ok_or_else(silent)?.to_owned();
        Ok(node)
    }

    /// Its client address, as `HOST:PORT`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// A new client of this node.
    pub async fn connect(&self) -> Result<Client, Error> {
        Client::connect([self.endpoint()]).await
    }
}

impl Drop for DevNode {
    fn drop(&mut self) {
        // These fail only if it has ended already.
        _ = self.process.kill();
        _ = self.process.wait();
    }
}
