//! Where a server runs.

use crate::machines::Machine;
use crate::network::namespace;
use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::Command;

/// An address, and the network namespace that has it.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    /// The test's own namespace.
    Local(Ipv4Addr),
    /// The namespace of the fault network that has this index.
    Namespace(Ipv4Addr, usize),
    /// The network of the machine that has this process id.
    Machine(Ipv4Addr, u32),
}

impl Place {
    /// The address of a machine.
    pub fn of(machine: &Machine) -> Place {
        Place::Machine(machine.ip(), machine.pid())
    }

    /// Its address.
    pub fn ip(self) -> Ipv4Addr {
        let (Place::Local(ip) | Place::Namespace(ip, _) | Place::Machine(ip, _)) = self;
        ip
    }

    /// A command that runs `program` there. The tools that enter a namespace replace themselves with it, so
    /// signals reach it.
    pub fn command(self, program: impl AsRef<OsStr>) -> Command {
        let (tool, flags, target) = match self {
            Place::Local(_) => return Command::new(program),
            Place::Namespace(_, index) => ("ip", ["netns", "exec"], namespace(index)),
            Place::Machine(_, pid) => ("nsenter", ["--net", "--target"], pid.to_string()),
        };
        let mut command = Command::new(tool);
        command.args(flags).arg(target).arg(program);
        command
    }
}
