//! The network on which tests inject faults: a namespace for each node, on the bridge of `tests/machines`.
//!
//! Invariants:
//! 1. Filters drop packets between nodes only. The test and its clients, at [`HOST`], still reach every port.
//! 2. New filters replace the earlier ones atomically, so a partition is never half applied.

use crate::Res;
use crate::daemon::output;
use crate::machines::{in_private_network, is_in_private_network, network_missing};
use crate::poll::ensure;
use crate::process::OVERLAY_PORT;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

/// The address of the test and its clients.
pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// `/run` is private to the test's network.
const FILTERS_FILE: &str = "/run/faults.nft";
/// Packets to and from the bridge's own address do not pass the forward hook.
const EMPTY_CHAIN: &str = "add table bridge faults; delete table bridge faults; add table bridge faults; \
                           add chain bridge faults cut { type filter hook forward priority 0; }";

/// Why faults cannot be injected on this machine, if so.
pub fn missing() -> Option<String> {
    network_missing().or_else(|| output(in_private_network("nft".as_ref()).arg(EMPTY_CHAIN)).err())
}

/// The name of a node's network namespace, and of its port on the bridge.
pub(crate) fn namespace(index: usize) -> String {
    format!("node{index}")
}

/// Adds a node's namespace, without an address.
pub fn add_namespace(index: usize) -> Res<()> {
    let name = namespace(index);
    ip(&format!("netns add {name}"))?;
    ip(&format!("link add {name} type veth peer name eth0 netns {name}"))?;
    ip(&format!("link set {name} master machines up"))?;
    ip(&format!("-n {name} link set eth0 up"))?;
    ip(&format!("-n {name} link set lo up"))
}

/// Widens the network from its /24, for runs that give each new node an unused address.
pub fn widen(prefix_bits: u8) -> Res<()> {
    ip(&format!("address add {HOST}/{prefix_bits} dev machines"))
}

/// Replaces a namespace's address.
pub fn set_address(index: usize, address: Ipv4Addr, prefix_bits: u8) -> Res<()> {
    let name = namespace(index);
    ip(&format!("-n {name} address flush dev eth0 scope global"))?;
    ip(&format!("-n {name} address add {address}/{prefix_bits} dev eth0"))
}

/// Disables segmentation offload, so that filters see a namespace's packets at their real size.
pub fn disable_offload(index: usize) -> Res<()> {
    ip(&format!("-n {} link set eth0 gso_max_segs 1", namespace(index)))
}

/// Takes a namespace's link down, or up again.
pub fn set_link(index: usize, is_up: bool) -> Res<()> {
    ip(&format!("link set {} {}", namespace(index), if is_up { "up" } else { "down" }))
}

/// Drops the packets between this address and all other namespaces, until [`reconnect`].
pub fn cut_off(address: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip saddr {address}"), format!("ip daddr {address}")])
}

/// Drops the packets between two namespaces, until [`reconnect`].
pub fn cut_link(a: Ipv4Addr, b: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip saddr {a} ip daddr {b}"), format!("ip saddr {b} ip daddr {a}")])
}

/// Drops what other namespaces send to the peer port at this address, until [`reconnect`].
pub fn block_inbound(address: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip daddr {address} tcp dport {OVERLAY_PORT}")])
}

/// Drops what this address sends to the peer ports of other namespaces, until [`reconnect`].
pub fn block_outbound(address: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip saddr {address} tcp dport {OVERLAY_PORT}")])
}

/// Drops the peer traffic of all nodes at loopback addresses for this time. Their clients still reach them.
pub fn interrupt_loopback_peers(duration: Duration) -> Res<()> {
    ensure_private()?;
    let nft = |commands: &str| output(Command::new("nft").arg(commands)).map(drop);
    nft(&format!(
        "add table ip outage; add chain ip outage cut {{ type filter hook input priority 0; }}; \
         add rule ip outage cut tcp dport {OVERLAY_PORT} drop; add rule ip outage cut tcp sport {OVERLAY_PORT} drop"
    ))?;
    std::thread::sleep(duration);
    nft("delete table ip outage")
}

/// Drops the packets that match any of these expressions of nftables, until [`reconnect`].
pub fn drop_packets(matches: &[String]) -> Res<()> {
    ensure_private()?;
    let rules = matches.iter().map(|packets| format!("add rule bridge faults cut {packets} counter drop\n"));
    std::fs::write(FILTERS_FILE, format!("{EMPTY_CHAIN}\n{}", rules.collect::<String>()))
        .map_err(|e| format!("cannot write {FILTERS_FILE}: {e}"))?;
    output(Command::new("nft").args(["--file", FILTERS_FILE])).map(drop)
}

/// Whether the current filters have dropped a packet.
pub fn has_dropped_packets() -> Res<bool> {
    let rules = output(Command::new("nft").arg("list table bridge faults"))?;
    Ok(rules.split("counter packets ").skip(1).any(|count| !count.starts_with('0')))
}

/// Removes all packet filters.
pub fn reconnect() -> Res<()> {
    drop_packets(&[])
}

fn ip(args: &str) -> Res<()> {
    ensure_private()?;
    output(Command::new("ip").args(args.split(' '))).map(drop)
}

fn ensure_private() -> Res<()> {
    ensure(is_in_private_network(), || "only a private network may be changed".to_owned())
}
