//! The shared suite against the calls for Linux, and what only they can do.
#![cfg(target_os = "linux")]

mod suite;

use platform::linux as system;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

#[test]
fn a_listener_that_drops_new_connections_keeps_its_backlog() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let early = TcpStream::connect_timeout(&address, Duration::from_secs(10)).unwrap();
    system::drop_new_connections(&listener).unwrap();
    assert!(TcpStream::connect_timeout(&address, Duration::from_millis(100)).is_err());
    assert_eq!(listener.accept().unwrap().1, early.local_addr().unwrap());
}

#[test]
fn the_fallbacks_report_the_same_machine() {
    assert_eq!(platform::portable::host_name(), system::host_name());
    assert_eq!(platform::portable::interface_index("lo"), Some(1));
    assert!(platform::portable::memory_limit_bytes() >= system::memory_limit_bytes());
}

#[test]
fn an_abstract_socket_has_no_path() {
    assert_eq!(system::abstract_socket_address(b"name").unwrap().as_pathname(), None);
}
