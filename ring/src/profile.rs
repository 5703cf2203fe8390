//! What placement knows about a node: its failure domains, its size and its load.

use crate::ident::NodeId;
use core::fmt;
use serde::{Deserialize, Serialize};

/// The name of a failure domain, such as a host, a rack or an availability zone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Zone(String);

/// The error for a text that is not a zone's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidZone;

impl Zone {
    /// The longest name, which is that of a DNS name.
    pub const BYTES_MAX: usize = 253;

    /// What the zone of a machine starts with.
    pub const MACHINE_PREFIX: &str = "machine:";

    /// The zone of the machine whose kernel has this boot ID, which is a random UUID.
    pub fn of_machine(boot_id: &str) -> Option<Zone> {
        let digits: String = boot_id.chars().filter(char::is_ascii_hexdigit).take(12).collect();
        (!digits.is_empty()).then(|| Zone(format!("{}{digits}", Zone::MACHINE_PREFIX)))
    }

    /// Whether it is the zone of a machine, whose name changes with every boot.
    pub fn is_machine(&self) -> bool {
        self.0.starts_with(Zone::MACHINE_PREFIX)
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Zone {
    type Error = InvalidZone;

    fn try_from(name: String) -> Result<Zone, InvalidZone> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:/".contains(c);
        let is_valid = (1..=Zone::BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed);
        if is_valid { Ok(Zone(name)) } else { Err(InvalidZone) }
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for InvalidZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a zone's name has 1 to {} ASCII letters, digits and the characters - _ . : /",
            Zone::BYTES_MAX
        )
    }
}

impl core::error::Error for InvalidZone {}

/// The properties of a node from which the placement is computed. They are fixed while its process runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The zone that the operator has named or, from feature level 7 on, its machine.
    pub zone: Option<Zone>,
    /// The main node of its process. This is the node itself, unless it is a virtual node.
    pub process: NodeId,
    /// Its memory limit.
    pub memory_bytes_max: u64,
}

/// The load of a node, by which others decide whether it can take over from them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Its live data, without history and retained log.
    pub data_bytes: u64,
    /// The part of its memory limit that is available for data.
    pub data_bytes_max: u64,
    /// The operations per second on the busy collections that it leads.
    pub leader_load: u32,
}

impl Load {
    /// The used share of the memory for data in thousandths, after adding `more_bytes`.
    pub fn per_mille_with(&self, more_bytes: u64) -> u64 {
        let used = (u128::from(self.data_bytes) + u128::from(more_bytes)) * 1000;
        used.checked_div(self.data_bytes_max.into()).and_then(|n| n.try_into().ok()).unwrap_or(u64::MAX)
    }
}

/// How far some nodes share failure domains. Less is better, and zones count before processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Overlap {
    zone_pairs: usize,
    process_pairs: usize,
}

impl Overlap {
    /// Counts the pairs of nodes that fail together. A process without a zone counts as a zone of its own.
    pub fn of<'a>(mut profiles: impl Iterator<Item = &'a Profile> + Clone) -> Overlap {
        let mut overlap = Overlap::default();
        while let Some(a) = profiles.next() {
            for b in profiles.clone() {
                let is_same_process = a.process == b.process;
                overlap.zone_pairs += usize::from(is_same_process || a.zone.is_some() && a.zone == b.zone);
                overlap.process_pairs += usize::from(is_same_process);
            }
        }
        overlap
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_names_are_validated() {
        for good in ["a", "eu-west-1a", "node-1.example.org", "dc1/rack_2", "10.0.0.1", "fe80::1"] {
            assert!(Zone::try_from(good.to_owned()).is_ok(), "{good}");
        }
        for bad in ["", "two words", "<b>", "{{.Node.Hostname}}", "zoné", &"a".repeat(254)] {
            assert_eq!(Zone::try_from(bad.to_owned()), Err(InvalidZone), "{bad}");
        }
    }

    #[test]
    fn unknown_zones_overlap_only_within_a_process() {
        let overlap = |nodes: &[(&str, u64)]| {
            let profile = |(zone, process): &(&str, u64)| Profile {
                zone: Zone::try_from((*zone).to_owned()).ok(),
                process: NodeId(*process),
                memory_bytes_max: 1,
            };
            Overlap::of(nodes.iter().map(profile).collect::<Vec<_>>().iter())
        };
        assert_eq!(overlap(&[("", 1), ("", 2), ("a", 3)]), Overlap::default());
        assert!(overlap(&[("a", 1), ("a", 2), ("b", 3)]) > Overlap::default());
        assert!(overlap(&[("", 1), ("", 1), ("b", 3)]) > overlap(&[("a", 1), ("a", 2), ("b", 3)]));
        assert!(overlap(&[("a", 1), ("a", 2), ("a", 3)]) > overlap(&[("", 1), ("", 1), ("b", 3)]));
    }
}
