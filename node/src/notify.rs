//! Reports the process state to systemd over `NOTIFY_SOCKET` (the sd_notify protocol).

use std::ffi::OsStr;
use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{self, UnixDatagram};
use tracing::warn;

/// The node is shutting down.
pub(crate) const STOPPING: &str = "STOPPING=1";

/// The node has joined a ring and serves local clients at `clients`. The address is the last word so that
/// scripts can read it: the configuration may have changed since the start.
pub(crate) fn ready(clients: SocketAddr) -> String {
    format!("READY=1\nSTATUS=in a ring, for clients at {clients}")
}

/// The node is reading its data directory, which may take longer than the unit's start timeout.
pub(crate) fn loading(percent: u64) -> String {
    format!("EXTEND_TIMEOUT_USEC=90000000\nSTATUS=reading the data directory: {percent}%")
}

/// Sends `state` if `NOTIFY_SOCKET` is set.
pub(crate) fn send_state(state: &str) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|s| !s.is_empty())
        && let Err(e) = send(&socket, state)
    {
        warn!(socket = %socket.display(), fix = "with systemd, set Type=notify", "cannot send {state} to the service manager: {e}");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => platform::abstract_socket_address(name)?,
        None => net::SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(address: &net::SocketAddr, name: &OsStr) -> String {
        let manager = UnixDatagram::bind_addr(address).expect("bound");
        send(name, STOPPING).expect("sent");
        let mut bytes = [0; 64];
        let n = manager.recv(&mut bytes).expect("received");
        String::from_utf8_lossy(bytes.get(..n).unwrap_or_default()).into_owned()
    }

    #[test]
    fn notifies_over_path_and_abstract_sockets() {
        let name = format!("kvnode-notify-{}", std::process::id());
        let path = std::env::temp_dir().join(&name);
        assert_eq!(
            received(&net::SocketAddr::from_pathname(&path).expect("a path"), path.as_os_str()),
            STOPPING
        );
        std::fs::remove_file(&path).expect("removed");
        if let Ok(address) = platform::abstract_socket_address(name.as_bytes()) {
            assert_eq!(received(&address, OsStr::new(&format!("@{name}"))), STOPPING);
        }
        assert!(send(path.as_os_str(), STOPPING).is_err());
    }
}
