//! The settings of the etcd API.

use crate::validation::{checked, request_bytes_max};
use crate::{ETCD_PORT, Layers, parse};
use core::time::Duration;
use errors::Diagnostic;
use errors::text::trimmed;
use std::net::SocketAddr;

/// The most addresses in `--etcd-listen`.
const LISTENERS_MAX: usize = 256;
/// The most that `--etcd-txn-ops-max` allows. The check for overlapping writes compares each put with each
/// deletion, in one step of the event loop.
const OPERATIONS_CEILING: usize = 4096;
/// etcd has the same minimum.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_hours(24);

/// An additional client address, for etcd clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdListen {
    /// The address to bind.
    pub address: SocketAddr,
    /// The collection that all etcd requests at this address are served from, if the listener is bound to
    /// one.
    pub key_space: Option<String>,
}

/// The limits of the etcd API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdLimits {
    /// The largest put or transaction.
    pub request_bytes_max: usize,
    /// The most entries in each of a transaction's three lists.
    pub operations_max: usize,
    /// How often an idle watcher that asks for progress notifications gets one.
    pub progress_interval: Duration,
}

impl EtcdLimits {
    pub(crate) fn from_layers(layers: &Layers) -> Result<EtcdLimits, Diagnostic> {
        let operations = |text: &str| {
            let count = text.parse().ok().filter(|count| (1..=OPERATIONS_CEILING).contains(count));
            count.ok_or_else(|| format!("\"{text}\" is not a number from 1 to {OPERATIONS_CEILING}"))
        };
        let interval = |text: &str| {
            Some(parse::duration(text)?)
                .filter(|interval| (PROGRESS_INTERVAL_MIN..=PROGRESS_INTERVAL_MAX).contains(interval))
                .ok_or_else(|| format!("\"{text}\" is not between 100ms and 24h"))
        };
        Ok(EtcdLimits {
            request_bytes_max: checked(layers, "etcd-request-bytes-max", request_bytes_max)?,
            operations_max: checked(layers, "etcd-txn-ops-max", operations)?,
            progress_interval: checked(layers, "etcd-progress-interval", interval)?,
        })
    }

    /// The largest gRPC message. As in etcd it is 512 KiB larger, so that a write just above the limit gets
    /// etcd's own error.
    pub fn message_bytes_max(self) -> usize {
        self.request_bytes_max + (512 << 10)
    }
}

/// Parses a list of `ADDR[:PORT][=COLLECTION]`, separated by commas or whitespace.
pub(crate) fn listeners(text: &str) -> Result<Vec<EtcdListen>, String> {
    let mut all: Vec<EtcdListen> = Vec::new();
    for item in text.split(|c: char| c == ',' || c.is_whitespace()).map(trimmed).filter(|i| !i.is_empty()) {
        let (address, key_space) = item.split_once('=').map_or((item, None), |(a, name)| (a, Some(name)));
        let address = parse::socket_addr(address, ETCD_PORT)?;
        if key_space == Some("") {
            return Err(format!("\"{item}\" has no collection name after the equals sign"));
        } else if address.port() != 0 && all.iter().any(|other| other.address == address) {
            return Err(format!("{address} is listed twice; give each key space its own port"));
        } else if all.len() == LISTENERS_MAX {
            return Err(format!(
                "it lists more than {LISTENERS_MAX} addresses; bind users to key spaces instead"
            ));
        }
        all.push(EtcdListen { address, key_space: key_space.map(str::to_owned) });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listener_has_its_own_address_and_may_name_a_key_space() {
        let parsed = listeners("10.0.0.1, 10.0.0.1:2380=events\n[fd00::1]=a=b").unwrap();
        let parsed: Vec<_> = parsed.iter().map(|l| (l.address.to_string(), l.key_space.as_deref())).collect();
        let expected =
            [("10.0.0.1:2379", None), ("10.0.0.1:2380", Some("events")), ("[fd00::1]:2379", Some("a=b"))];
        assert_eq!(parsed, expected.map(|(address, name)| (address.to_owned(), name)));
        assert_eq!(listeners(""), Ok(Vec::new()));
        for wrong in ["10.0.0.1=", "=a", "10.0.0.1=a,10.0.0.1:2379=b", "10.0.0.1=two words"] {
            assert!(listeners(wrong).is_err(), "{wrong}");
        }
    }
}
