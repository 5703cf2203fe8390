//! Loopback addresses for nodes that listen on fixed ports.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};

static SUBNETS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// The process id keeps concurrent test runs apart.
    static SUBNET: u32 = std::process::id().wrapping_mul(257).wrapping_add(SUBNETS.fetch_add(1, Ordering::Relaxed));
}

/// An address in a subnet of the calling thread. Each test has its own thread, so tests cannot collide.
pub(crate) fn address(last: u8) -> Ipv4Addr {
    let [_, _, high, low] = SUBNET.with(|subnet| subnet.to_be_bytes());
    Ipv4Addr::new(127, high.max(1), low, last)
}
