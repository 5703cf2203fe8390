//! A one-sentence summary of who has access to the client port, for the log, `status` and the dashboard.

use super::AccessControl;
use config::AutoAddress;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// From where an address is reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressScope {
    Loopback,
    Private,
    Public,
}

fn address_scope(ip: IpAddr) -> AddressScope {
    // Shared address space for carrier-grade NAT (RFC 6598).
    let is_shared = |ip: Ipv4Addr| ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
    let is_private = match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_private() || ip.is_link_local() || is_shared(ip),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    };
    match is_private {
        _ if ip.to_canonical().is_loopback() => AddressScope::Loopback,
        true => AddressScope::Private,
        false => AddressScope::Public,
    }
}

/// Who has access, and whether that deserves a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    pub sentence: String,
    pub is_warning: bool,
}

impl AccessControl {
    /// Describes who has access to a client port that is bound to `at`.
    pub fn exposure(&self, at: SocketAddr) -> Exposure {
        let quiet = |sentence| Exposure { sentence, is_warning: false };
        if let Some(logins) = &self.logins {
            let users = logins.users.read();
            let rest = match users.anonymous() {
                Some(_) => "clients without credentials act as the user anonymous",
                None => "clients without credentials see only health and metrics",
            };
            let sources = [
                users.has_root_token.then(|| "root".to_owned()),
                users.file_count.map(|count| format!("{count} in the users file")),
                users.ring_count.filter(|count| *count > 0).map(|count| format!("{count} in the ring")),
            ];
            let sources: Vec<String> = sources.into_iter().flatten().collect();
            return quiet(format!("authentication is on ({}); {rest}", sources.join(", ")));
        }
        // A wildcard bind is as exposed as the address of the outgoing interface.
        let ip = if at.ip().is_unspecified() { AutoAddress::without_seed().ip } else { at.ip() };
        match address_scope(ip) {
            AddressScope::Loopback => {
                quiet("authentication is off: any local client has full access".to_owned())
            }
            AddressScope::Private => quiet(format!(
                "authentication is off: anyone who can reach {at} has full access; --root-token-file FILE or --users FILE turns it on"
            )),
            AddressScope::Public => Exposure {
                sentence: format!(
                    "AUTHENTICATION IS OFF ON A PUBLIC ADDRESS: anyone who can reach {at} has full access; start with \
                     --root-token-file FILE or --users FILE, or bind a private address"
                ),
                is_warning: true,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unauthenticated_public_address_is_a_warning() {
        for (ip, part, warns) in [
            ("127.0.0.2", "any local client", false),
            ("::1", "any local client", false),
            ("10.2.1.3", "anyone who can reach 10.2.1.3:8000", false),
            ("100.127.0.1", "anyone who can reach", false),
            ("fd00::3", "anyone who can reach [fd00::3]:8000", false),
            ("203.0.113.3", "PUBLIC ADDRESS", true),
            ("100.128.0.1", "PUBLIC ADDRESS", true),
            ("2001:db8::3", "PUBLIC ADDRESS", true),
        ] {
            let open = AccessControl::default().exposure(SocketAddr::new(ip.parse().unwrap(), 8000));
            assert!(open.sentence.contains(part) && open.is_warning == warns, "{ip}: {open:?}");
        }
    }
}
