//! The source addresses that a node or an agent serves without a credential.

use crate::discovery::Networks;
use std::net::IpAddr;

/// The fix for an address that a node refuses, if it has no login or its peer has none.
pub const PUBLIC_FIX: &str = "start every node with a login (--secret-file FILE), or add that address or its network to \
    --trusted-networks (KVNODE_TRUSTED_NETWORKS)";

/// The fix for an address that a port refuses without asking for a credential.
pub const TRUST_FIX: &str =
    "to serve it, add that address or its network to --trusted-networks (KVNODE_TRUSTED_NETWORKS)";

/// Which source addresses are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sources {
    /// All, at a port where every caller has to show a credential.
    Any,
    /// The private ones, and those of these networks.
    PrivateAnd(Networks),
}

impl Default for Sources {
    fn default() -> Sources {
        Sources::PrivateAnd(Networks::default())
    }
}

impl Sources {
    /// Whether `remote` is served at this node's address `local`. A program on this machine has `local` as
    /// its source too.
    pub fn admits(&self, remote: IpAddr, local: IpAddr) -> bool {
        let Sources::PrivateAnd(trusted) = self else { return true };
        let remote = remote.to_canonical();
        is_private(remote) || trusted.contains(remote) || remote == local.to_canonical()
    }
}

/// Whether an address is in a range that private networks use and that the Internet does not route.
pub fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            // VPNs and container networks also use the ranges for carrier-grade NAT (RFC 6598), for
            // benchmarks (RFC 2544) and of class E.
            let is_overlay =
                matches!(ip.octets(), [100, 64..=127, ..] | [198, 18 | 19, ..] | [240..=255, ..]);
            ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_overlay
        }
        IpAddr::V6(ip) => {
            let is_site_local = ip.segments()[0] & 0xffc0 == 0xfec0;
            ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local() || is_site_local
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_credential_only_private_trusted_and_own_addresses_are_served() {
        let sources = Sources::PrivateAnd(Networks::parse("198.51.100.0/24,2001:db8:1::/48").unwrap());
        let admits =
            |sources: &Sources, ip: &str| sources.admits(ip.parse().unwrap(), [203, 0, 113, 3].into());
        let private = "127.0.0.2 10.2.1.3 172.31.0.1 192.168.0.1 169.254.0.1 100.64.0.1 100.127.255.1 198.19.0.1 \
                       240.0.0.1 ::1 fd00::3 fe80::3 fec0::3 ::ffff:10.2.1.3 203.0.113.3";
        for ip in private.split(' ') {
            assert!(admits(&Sources::default(), ip), "{ip}");
        }
        for ip in ["198.51.100.7", "::ffff:198.51.100.7", "2001:db8:1::7"] {
            assert!(admits(&sources, ip) && !admits(&Sources::default(), ip), "{ip}");
        }
        for ip in
            ["203.0.113.9", "::ffff:203.0.113.9", "100.63.0.1", "100.128.0.1", "172.32.0.1", "2001:db8::3"]
        {
            assert!(!admits(&sources, ip) && admits(&Sources::Any, ip), "{ip}");
        }
    }
}
