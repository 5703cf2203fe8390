//! Loopback addresses for nodes that listen on fixed ports.
//!
//! Invariants:
//! 1. A /24 subnet of 127.0.0.0/8 belongs to one test process, until that process ends.
//! 2. 127.0.0.0/16 is left to a developer's own rings.
//! 3. No address is allocated twice in one process.

use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, OnceLock, PoisonError};

/// From 127.1.0.0/24 to 127.255.255.0/24.
const SUBNETS: u32 = 0xff00;
/// The last octets of allocated addresses. All have three digits, so that no address is a prefix of another
/// in a log.
const FIRST_OCTET: u8 = 100;
const LAST_OCTET: u8 = 254;

/// Reserves a subnet, and returns its second and third octet.
fn reserve_subnet() -> [u8; 2] {
    // Beginning at the process id avoids the subnets of recent runs, whose nodes may have outlived them.
    let first = std::process::id().wrapping_mul(8) % SUBNETS;
    let reserve = |offset: u32| {
        let [_, _, high, low] = ((first + offset) % SUBNETS + 0x100).to_be_bytes();
        // Like a loopback address, an abstract socket's name belongs to the network namespace. The kernel
        // frees it at exit.
        let name = SocketAddr::from_abstract_name(format!("kvnode-tests-127.{high}.{low}")).ok()?;
        std::mem::forget(UnixDatagram::bind_addr(&name).ok()?);
        Some([high, low])
    };
    (0..SUBNETS).find_map(reserve).expect("a loopback subnet is free")
}

/// Allocates `N` addresses of one subnet, in ascending order.
pub fn addresses<const N: usize>() -> [Ipv4Addr; N] {
    static NEXT: Mutex<Option<([u8; 2], u8)>> = Mutex::new(None);
    let mut next = NEXT.lock().unwrap_or_else(PoisonError::into_inner);
    next.take_if(|(_, last)| usize::from(*last) + N > usize::from(LAST_OCTET) + 1);
    let ([high, low], last) = next.get_or_insert_with(|| (reserve_subnet(), FIRST_OCTET));
    std::array::from_fn(|_| {
        *last += 1;
        Ipv4Addr::new(127, *high, *low, *last - 1)
    })
}

/// Allocates one address.
pub fn address() -> Ipv4Addr {
    addresses::<1>()[0]
}

/// The address with this last octet in a subnet of this process, for a test that has the process to itself.
pub fn loopback(last: u8) -> Ipv4Addr {
    static SUBNET: OnceLock<[u8; 2]> = OnceLock::new();
    let [high, low] = *SUBNET.get_or_init(reserve_subnet);
    Ipv4Addr::new(127, high, low, last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn addresses_are_distinct_and_ascending_beyond_one_subnet() {
        let groups: Vec<[Ipv4Addr; 4]> = (0..100).map(|_| addresses()).collect();
        assert!(groups.iter().all(|group| group.is_sorted() && group[0].octets()[1] > 0));
        let all: BTreeSet<Ipv4Addr> = groups.into_iter().flatten().chain((0..=255).map(loopback)).collect();
        assert_eq!(all.len(), 400 + 256);
    }
}
