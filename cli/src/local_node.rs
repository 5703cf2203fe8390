//! Finds the node that runs in this container or on this machine. A health check is a separate process, and
//! can see the node's arguments only through `/proc`.

use crate::options::Options;
use crate::secret_arguments;
use crate::server_flags::ServerFlags;
use clap::Parser;
use config::{Layers, Listen, Settings};
use errors::Diagnostic;
use platform::PROCESS_DIRECTORY;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{read, read_dir, read_link, read_to_string};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The settings of the node to check: this container's node, otherwise the machine's only node, otherwise the
/// one whose listen address matches this environment. On `None`, the caller uses its own environment.
pub(super) fn server_layers() -> Option<Layers> {
    server().map(|(_, layers)| layers)
}

/// Like [`server_layers`], with that node's directory in `/proc`.
pub(super) fn server() -> Option<(PathBuf, Layers)> {
    let proc = Path::new(PROCESS_DIRECTORY?);
    match find_in_container(proc) {
        Some((process, flags)) => Some((process, flags.layers().ok()?)),
        None => find_on_host(proc),
    }
}

fn find_on_host(proc: &Path) -> Option<(PathBuf, Layers)> {
    let wanted = listen_setting(&ServerFlags::default().layers().ok()?)?;
    let network = |pid: &str| read_link(proc.join(pid).join("ns/net")).ok();
    let here = network("self");
    let pids = read_dir(proc).ok()?.filter_map(|e| e.ok()?.file_name().into_string().ok());
    let pids = pids.filter(|n| n.bytes().all(|b| b.is_ascii_digit()) && network(n) == here);
    let mut nodes: Vec<_> =
        pids.filter_map(|pid| Some((proc.join(&pid), layers_of(&proc.join(&pid))?))).collect();
    if nodes.len() > 1 {
        nodes.retain(|(_, l)| listen_setting(l) == Some(wanted));
    }
    if nodes.len() == 1 { nodes.pop() } else { None }
}

/// A process with the command line of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunningNode {
    pub(super) pid: u32,
    pub(super) uid: u32,
    /// `None` if its settings cannot be read.
    pub(super) client_addr: Option<SocketAddr>,
}

/// The nodes on this machine, except those that are known to be in another network namespace.
pub(super) fn running_nodes() -> Vec<RunningNode> {
    PROCESS_DIRECTORY.map(|proc| nodes_in(Path::new(proc))).unwrap_or_default()
}

fn nodes_in(proc: &Path) -> Vec<RunningNode> {
    let here = read_link(proc.join("self/ns/net")).ok();
    let node = |process: PathBuf| {
        let pid = process.file_name()?.to_str()?.parse().ok()?;
        if read_link(process.join("ns/net")).is_ok_and(|network| Some(network) != here) {
            return None;
        }
        let flags = flags_of(&process)?;
        // Of another user's process, only the command line can be read.
        let layers =
            layers_of(&process).or_else(|| flags.layers_in(&BTreeMap::new(), &process.join("cwd")).ok());
        let client_addr =
            layers.and_then(|layers| Some(Settings::from_layers(&layers).ok()?.local_client_addr()));
        Some(RunningNode { pid, uid: process.metadata().ok()?.uid(), client_addr })
    };
    read_dir(proc).into_iter().flatten().filter_map(|entry| node(entry.ok()?.path())).collect()
}

fn listen_setting(layers: &Layers) -> Option<Listen> {
    Settings::from_layers(layers).ok().map(|s| s.listen)
}

/// The settings of a process, if it is a node and its `/proc` entries are readable.
fn layers_of(process: &Path) -> Option<Layers> {
    read_layers(process)?.ok()
}

/// Like [`layers_of`], but keeps the error if the node's settings can no longer be resolved.
pub(super) fn read_layers(process: &Path) -> Option<Result<Layers, Diagnostic>> {
    let (flags, env) = (flags_of(process)?, environment_of(process)?);
    Some(flags.layers_in(&env, &read_link(process.join("cwd")).unwrap_or_default()))
}

fn environment_of(process: &Path) -> Option<BTreeMap<String, String>> {
    let environment = read(process.join("environ")).ok()?;
    let pairs = environment.split(|b| *b == 0).filter_map(|v| str::from_utf8(v).ok()?.split_once('='));
    Some(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// The flags of the node that is PID 1, or the only child of an init or shell that is PID 1. Returns `None`
/// outside containers, where PID 1 has several children.
pub(super) fn server_flags() -> Option<ServerFlags> {
    find_in_container(Path::new(PROCESS_DIRECTORY?)).map(|(_, flags)| flags)
}

fn find_in_container(proc: &Path) -> Option<(PathBuf, ServerFlags)> {
    let node = |pid: &str| Some((proc.join(pid), flags_of(&proc.join(pid))?));
    node("1").or_else(|| node(&only_child_of_init(proc)?))
}

/// Parses a process's command line, if it is that of a server.
fn flags_of(process: &Path) -> Option<ServerFlags> {
    let command_line = read(process.join("cmdline")).ok()?;
    let line = command_line.strip_suffix(b"\0").unwrap_or(&command_line);
    let words: Vec<OsString> = line.split(|b| *b == 0).map(|w| OsString::from_vec(w.to_vec())).collect();
    // The binary may have been renamed, so this process's own name is accepted too.
    let name = |word: &OsString| Path::new(word).file_name().map(ToOwned::to_owned);
    let program = name(words.first()?)?;
    if program != "kvnode" && Some(program) != std::env::args_os().next().as_ref().and_then(name) {
        return None;
    }
    // A node moves the values of flags such as `--secret` from its command line into this variable.
    let hidden = environment_of(process).and_then(|mut env| env.remove(secret_arguments::VARIABLE));
    Options::try_parse_from(secret_arguments::restored(&words, hidden.as_deref()))
        .ok()
        .map(|options| options.server)
}

/// A field of a process's `stat` file, by its number in proc(5).
pub(super) fn process_stat_field(process: &Path, number: usize) -> Option<String> {
    let stat = read_to_string(process.join("stat")).ok()?;
    // The second field is the name in parentheses, which may contain anything.
    stat.rsplit_once(") ")?.1.split(' ').nth(number.checked_sub(3)?).map(str::to_owned)
}

fn only_child_of_init(proc: &Path) -> Option<String> {
    const PARENT_FIELD: usize = 4;
    let is_child = |pid: &String| process_stat_field(&proc.join(pid), PARENT_FIELD).as_deref() == Some("1");
    let names = read_dir(proc).ok()?.filter_map(|e| e.ok()?.file_name().into_string().ok());
    let mut children = names.filter(|n| n.bytes().all(|b| b.is_ascii_digit())).filter(is_child);
    let first = children.next()?;
    children.next().is_none().then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{create_dir_all, write};

    /// Runs the search on a fake `/proc`. Each process is given as PID, parent PID and arguments.
    fn search(name: &str, processes: &[(u32, u32, &[&str])]) -> Option<String> {
        let proc = std::env::temp_dir().join(format!("kvnode-proc-{}-{name}", std::process::id()));
        create_dir_all(&proc).expect("a folder");
        for (pid, parent, words) in processes {
            let dir = proc.join(pid.to_string());
            create_dir_all(&dir).expect("a folder");
            let line: String = words.iter().map(|w| format!("{w}\0")).collect();
            write(dir.join("cmdline"), line).expect("written");
            write(dir.join("stat"), format!("{pid} (a) b) S {parent} 1 1 0")).expect("written");
        }
        let flags = find_in_container(&proc);
        std::fs::remove_dir_all(&proc).expect("removed");
        flags.map(|(_, f)| f.layers().expect("valid").get("http-listen").0.to_owned())
    }

    const SERVER: &[&str] = &["/kvnode", "--http-listen", "0.0.0.0:9000"];
    const CHECK: &[&str] = &["/kvnode", "healthcheck"];

    #[test]
    fn the_node_of_a_container_is_found() {
        let port = Some("0.0.0.0:9000".to_owned());
        assert_eq!(search("first", &[(1, 0, SERVER), (9, 0, CHECK)]), port);
        assert_eq!(
            search("init", &[(1, 0, &["/sbin/docker-init", "--"]), (7, 1, SERVER), (9, 0, CHECK)]),
            port
        );
    }

    #[test]
    fn no_container_node_is_found_on_a_regular_host() {
        let machine = [(1, 0, &["/sbin/init"][..]), (7, 1, SERVER), (8, 1, &["/usr/sbin/sshd"])];
        assert_eq!(search("machine", &machine), None);
        assert_eq!(search("none", &[]), None);
        assert_eq!(search("check", &[(1, 0, CHECK)]), None);
    }

    #[test]
    fn a_node_whose_environment_is_unreadable_is_named_by_its_flags() {
        let proc = tempfile::tempdir().expect("a folder");
        for (pid, line) in [("7", "kvnode\0--listen\x00127.0.0.9"), ("8", "kvnode\0status")] {
            create_dir_all(proc.path().join(pid)).expect("a folder");
            write(proc.path().join(pid).join("cmdline"), line).expect("written");
        }
        let found: Vec<_> = nodes_in(proc.path()).iter().map(|node| (node.pid, node.client_addr)).collect();
        assert_eq!(found, [(7, "127.0.0.9:8000".parse().ok())]);
    }

    #[test]
    fn the_environment_selects_among_several_nodes() {
        let proc = std::env::temp_dir().join(format!("kvnode-beside-{}", std::process::id()));
        let node = |pid: &str, words: &[&str], environment: &str| {
            create_dir_all(proc.join(pid)).expect("a folder");
            write(proc.join(pid).join("cmdline"), words.join("\0")).expect("written");
            write(proc.join(pid).join("environ"), environment).expect("written");
        };
        let port = || find_on_host(&proc).map(|(_, l)| l.get("http-listen").0.to_owned());
        node("7", &["/bin/sh"], "");
        create_dir_all(proc.join("self")).expect("a folder");
        assert_eq!(port(), None);
        // A single node is chosen whatever its address.
        node("8", &["kvnode", "--listen", "127.0.0.9", "--http-listen", "127.0.0.9:9000"], "A=b\0");
        assert_eq!(port().as_deref(), Some("127.0.0.9:9000"));
        // Of two nodes, the one at this environment's listen address (the default) is chosen.
        node("9", &["kvnode", "--http-listen", "127.0.0.1:9001"], "KVNODE_LOG=warn\0");
        assert_eq!(port().as_deref(), Some("127.0.0.1:9001"));
        node("10", &["kvnode"], "");
        assert_eq!(port(), None, "two nodes match");
        std::fs::remove_dir_all(&proc).expect("removed");
    }
}
