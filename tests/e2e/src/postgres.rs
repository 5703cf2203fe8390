//! PostgreSQL's programs, from `PATH` or from Debian's `/usr/lib/postgresql`.

use crate::Res;
use std::path::PathBuf;
use std::process::Command;

/// The folder of the programs.
pub fn programs() -> Res<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    std::env::split_paths(&path)
        .chain(debian.map(|version| version.path().join("bin")))
        .find(|dir| ["postgres", "initdb", "psql"].iter().all(|program| dir.join(program).is_file()))
        .ok_or_else(|| "PostgreSQL is neither on PATH nor in /usr/lib/postgresql".to_owned())
}

/// Runs the program in the next argument as an ordinary user of its own user namespace, because PostgreSQL
/// refuses to run as root. Its PID and IPC namespaces make it a machine of its own: killing the command kills
/// all its processes, and leaves nothing behind.
pub fn unshared() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-user=65534", "--map-group=65534", "--ipc", "--pid", "--fork", "--kill-child"]);
    command.arg("--mount-proc");
    command
}
