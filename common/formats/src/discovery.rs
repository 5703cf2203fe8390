//! How service instances are stored.
//!
//! An instance is a key `NAME/ADDRESS:PORT` in the collection [`COLLECTION`], attached to the lease of the
//! process that registered it. The key exists while the instance is healthy. Its value holds the [`Details`].
//!
//! Failing instances, and those that are registered over HTTP, are [`records`] of a second collection.
//! [`instance`] joins the two.

pub mod changes;
mod details;
pub mod host;
pub mod host_summary;
pub mod instance;
pub mod node_names;
pub mod records;
pub mod registry;
pub mod representatives;
pub mod table;
pub mod usage;

pub use details::{DETAILS_BYTES_MAX, Details, parse_meta, parse_tag};

use std::net::SocketAddr;

/// The collection that holds service instances.
pub const COLLECTION: &str = "services";
/// The maximum length of a DNS label.
const NAME_BYTES_MAX: usize = 63;

/// Checks that a name is a DNS label: lowercase letters, digits and hyphens, with no hyphen at either end.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(format!("it is {} bytes long, and must be 1 to {NAME_BYTES_MAX}", name.len()));
    }
    if !name.bytes().all(is_plain) || name.starts_with('-') || name.ends_with('-') {
        return Err("only lowercase letters, digits and inner hyphens are allowed".to_owned());
    }
    Ok(())
}

/// The key of an instance.
pub fn key_of(name: &str, address: SocketAddr) -> String {
    format!("{name}/{address}")
}

/// Parses a key into the service name and address.
pub fn instance_of(key: &str) -> Option<(&str, SocketAddr)> {
    let (name, address) = key.split_once('/')?;
    Some((name, address.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_keys_name_instances() {
        for address in ["10.2.1.3:80", "[fd00::3]:8080"] {
            let address: SocketAddr = address.parse().expect("an address");
            assert_eq!(instance_of(&key_of("web", address)), Some(("web", address)));
        }
        assert_eq!(instance_of("web/somewhere"), None);
    }

    #[test]
    fn names_must_be_dns_labels() {
        for name in ["web", "a-1", "0"] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["", "Web", "a.b", "-a", "a-", "a/b", "ü", &"a".repeat(64)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
