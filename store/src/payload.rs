//! Makes a command the payload of a log entry.

use crate::command::Command;

impl paxos::Payload for Command {
    fn size_bytes(&self) -> usize {
        Command::size_bytes(self)
    }
}
