//! The start-up screen in a terminal: what is running, the dashboard's address, and what to type next.
//!
//! Log lines with the same information are hidden in a terminal (`telemetry::logging`).

use std::io::{self, IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// The default endpoint of client commands.
const DEFAULT_ENDPOINT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8000);

/// The details shown on the start-up screen.
#[derive(Clone, Debug)]
pub(crate) struct WelcomeInfo {
    pub(crate) overlay: SocketAddr,
    pub(crate) clients: SocketAddr,
    pub(crate) replication_factor: u8,
    /// The hosts through which it joined a ring; none if it has created one.
    pub(crate) joined: Option<String>,
    /// Whether it is back in its ring from its data directory.
    pub(crate) is_restored: bool,
    pub(crate) data_dir: Option<PathBuf>,
    /// The CA certificate that clients must trust, if it is in a file.
    pub(crate) ca_file: Option<PathBuf>,
    /// What clients and further nodes pass as `--secret-file`, if the node has a secret.
    pub(crate) secret_file: Option<PathBuf>,
}

fn print_if_terminal(text: &str) {
    let mut err = io::stderr();
    if err.is_terminal() {
        // The terminal may have been closed.
        let _ = err.write_all(text.as_bytes());
    }
}

/// Announces that the node is joining, which may take a while.
pub(crate) fn joining(hosts: &str) {
    print_if_terminal(&format!(
        "kvnode {} is joining a ring through {hosts} ...\n",
        env!("CARGO_PKG_VERSION")
    ));
}

/// Prints the start-up screen.
pub(crate) fn serving(info: &WelcomeInfo) {
    print_if_terminal(&screen(info));
}

/// Prints the line of JSON with which `kvnode dev` says that it serves.
pub(crate) fn print_address(clients: SocketAddr) {
    let pid = std::process::id();
    if writeln!(io::stdout(), r#"{{"endpoint":"{clients}","url":"http://{clients}","pid":{pid}}}"#).is_err() {
        // The parent has closed the pipe, perhaps before the command began to watch it, so the node would run
        // unused.
        std::process::exit(0);
    }
}

fn screen(f: &WelcomeInfo) -> String {
    let at = if f.clients == DEFAULT_ENDPOINT { String::new() } else { format!(" --endpoint {}", f.clients) };
    let secret = f.secret_file.as_ref().map_or_else(String::new, |path| {
        format!(" --secret-file {}", errors::text::shell_word(path.as_os_str().as_encoded_bytes()))
    });
    let (scheme, at) = match &f.ca_file {
        _ if f.secret_file.is_some() => ("https", format!("{at}{secret}")),
        Some(ca) => ("https", format!("{at} --ca-file {}", ca.display())),
        None => ("http", at),
    };
    let overlay = if f.overlay.port() == config::PEER_PORT {
        f.overlay.ip().to_string()
    } else {
        f.overlay.to_string()
    };
    let what = match &f.joined {
        _ if f.is_restored => "is back in its ring, from its data directory".to_owned(),
        Some(hosts) => format!("is a member of the ring that it joined through {hosts}"),
        None => format!("is running: a new ring of one node, replication factor {}", f.replication_factor),
    };
    // The address that the screen suggests for a second node.
    let other = match f.overlay.ip() {
        // IPv6 has only one loopback address, so use other ports.
        IpAddr::V6(ip) if ip.is_loopback() => {
            let next = |a: SocketAddr| SocketAddr::new(a.ip(), a.port().saturating_add(1));
            format!("{} --http-listen {}", next(f.overlay), next(f.clients))
        }
        IpAddr::V4(ip) if ip.is_loopback() => Ipv4Addr::from_bits(ip.to_bits() + 1).to_string(),
        IpAddr::V4(_) | IpAddr::V6(_) => "ADDRESS".to_owned(),
    };
    let end = match (&f.data_dir, &f.joined) {
        (Some(dir), _) => &format!("Ctrl-C stops it. Its data stays in {}.", dir.display()),
        (None, Some(_)) => "Ctrl-C hands its data over to the other nodes and stops it.",
        (None, None) => "Ctrl-C stops it. Data is in memory only: to keep it, start with --data-dir DIR.",
    };
    let data = if f.data_dir.is_some() { " --data-dir DIR" } else { "" };
    let build = if platform::IS_DEBUG_BUILD {
        "This is a debug build. For real load, build it with cargo's release profile.\n"
    } else {
        ""
    };
    format!(
        "\nkvnode {} {what}.\n\n  \
         Dashboard     {scheme}://{}/\n  \
         Write a key   kvnode put greeting hello{at}\n  \
         Read it       kvnode get greeting{at}\n  \
         Add a node    kvnode --listen {other} --join {overlay}{data}{secret}\n  \
         Learn more    kvnode --help\n\n{end}\n{build}\n",
        env!("CARGO_PKG_VERSION"),
        f.clients,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(ip: &str, joined: Option<&str>) -> WelcomeInfo {
        let at = |port| SocketAddr::new(ip.parse().unwrap(), port);
        WelcomeInfo {
            overlay: at(14195),
            clients: at(8000),
            replication_factor: 3,
            joined: joined.map(str::to_owned),
            is_restored: false,
            data_dir: None,
            ca_file: None,
            secret_file: None,
        }
    }

    #[test]
    fn the_start_up_screen_shows_the_node_its_dashboard_and_the_next_commands() {
        let first = screen(&info("127.0.0.1", None));
        for part in [
            "a new ring of one node",
            "http://127.0.0.1:8000/\n",
            "kvnode put greeting hello\n",
            "kvnode --listen 127.0.0.2 --join 127.0.0.1\n",
            "Ctrl-C",
        ] {
            assert!(first.contains(part), "{part}: {first}");
        }
        assert!(first.lines().all(|l| l.len() <= 80) && !first.contains('{'), "{first}");
        let other = screen(&info("fd00::3", Some("fd00::2")));
        assert!(
            other.contains("joined through fd00::2") && other.contains("--endpoint [fd00::3]:8000\n"),
            "{other}"
        );
        assert!(other.contains("--join fd00::3\n"), "{other}");
    }

    #[test]
    fn a_durable_node_says_where_its_data_stays() {
        let data_dir = Some(PathBuf::from("kv"));
        let output = screen(&WelcomeInfo { is_restored: true, data_dir, ..info("127.0.0.1", None) });
        assert!(output.contains("back in its ring") && output.contains("stays in kv."), "{output}");
        assert!(!output.contains("memory") && output.lines().all(|l| l.len() <= 80), "{output}");
    }

    #[test]
    fn another_node_on_this_machine_gets_an_address_that_is_free() {
        for (ip, command) in [
            ("127.0.0.2", "--listen 127.0.0.3 --join 127.0.0.2\n"),
            ("::1", "--listen [::1]:14196 --http-listen [::1]:8001 --join ::1\n"),
        ] {
            let output = screen(&info(ip, Some("127.0.0.1")));
            assert!(output.contains(command) && output.lines().all(|l| l.len() <= 80), "{output}");
        }
    }
}
