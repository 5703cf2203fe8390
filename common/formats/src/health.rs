//! How a ring is doing, in the sentences that the command line and the dashboard show.
//!
//! Invariant: while a partition has no quorum, that comes first, and no sentence reassures.

use errors::{count_text, key_text, rounded_size_text};
use proto::v1;

/// How urgently a line of a report needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing has to be done.
    Good,
    /// The ring serves, but needs attention.
    Warning,
    /// Requests fail, or data is at risk.
    Critical,
}

impl Severity {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Good => "good",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// One sentence of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// How urgent it is.
    pub severity: Severity,
    /// The sentence.
    pub text: String,
}

impl Line {
    /// A finding that needs attention while the ring serves.
    pub fn warning(text: String) -> Line {
        Line { severity: Severity::Warning, text }
    }

    /// A finding because of which requests fail, or data is at risk.
    pub fn critical(text: String) -> Line {
        Line { severity: Severity::Critical, text }
    }
}

/// Partitions without a quorum, as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// What is wrong, in one sentence that starts with "no quorum".
    pub summary: String,
    /// The partitions of the ring.
    pub partitions: u32,
    /// Those without a quorum.
    pub partitions_without_quorum: u32,
    /// The members that do not respond. There are none if running members cannot vote.
    pub missing: Vec<v1::Node>,
    /// What to do, in order.
    pub advice: Vec<String>,
}

/// The outage that a status reports, if it does.
pub fn outage(s: &v1::StatusResponse) -> Option<Outage> {
    let (a, d) = (s.availability.as_ref()?, s.durability.as_ref()?);
    if a.partitions_without_quorum == 0 || !matches!(s.phase(), v1::Phase::Member | v1::Phase::Leaving) {
        return None;
    }
    let reason = match a.missing.len() {
        0 => "too few members can vote".to_owned(),
        1 => "1 node does not respond".to_owned(),
        count => format!("{count} nodes do not respond"),
    };
    let effect = if a.partitions_without_quorum >= d.partitions {
        "no key can be read or written".to_owned()
    } else {
        let (without, all) = (a.partitions_without_quorum, d.partitions);
        format!("the keys of {without} of {all} partitions cannot be read or written")
    };
    let repair = if a.missing.is_empty() {
        "repair the members that the findings of 'kvnode status' name"
    } else if d.members_durable > 0 || !d.absent.is_empty() {
        "start the missing nodes, or repair the network to them"
    } else {
        "resume the missing nodes, or repair the network to them; a memory-only node that restarts is empty, and restores no quorum"
    };
    let advice = [
        Some(repair),
        (!a.missing.is_empty())
            .then_some("if they are running, this node is the one that is cut off: use another --endpoint"),
        Some("meanwhile, 'kvnode get --stale KEY' reads the last known value"),
        Some("only if they are lost for good, see 'kvnode salvage --help' or restore a backup"),
    ];
    Some(Outage {
        summary: format!("no quorum: {reason}, so {effect}"),
        partitions: d.partitions,
        partitions_without_quorum: a.partitions_without_quorum,
        missing: a.missing.clone(),
        advice: advice.into_iter().flatten().map(str::to_owned).collect(),
    })
}

/// The findings, what the ring survives, and the notes, with the worst first.
pub fn report(s: &v1::StatusResponse) -> Vec<Line> {
    let finding = |(index, text): (usize, &String)| {
        if s.severities.get(index) == Some(&i32::from(v1::Severity::Critical)) {
            Line::critical(text.clone())
        } else {
            Line::warning(text.clone())
        }
    };
    let mut lines: Vec<Line> = s.findings.iter().enumerate().map(finding).collect();
    if outage(s).is_none() {
        // Where a ring with disks does not survive a restart, a finding says why.
        let is_at_risk = s.durability.as_ref().is_some_and(|d| !d.survives_restart && d.members_durable > 0);
        let severity = if is_at_risk { Severity::Warning } else { Severity::Good };
        lines.extend(durability_summary(s).map(|text| Line { severity, text }));
        lines.extend(notes(s).into_iter().map(|text| Line { severity: Severity::Good, text }));
    }
    lines.sort_by_key(|line| core::cmp::Reverse(line.severity));
    lines
}

/// The worst severity in the report.
pub fn severity(s: &v1::StatusResponse) -> Severity {
    report(s).first().map_or(Severity::Good, |line| line.severity)
}

/// What the ring survives, in one sentence; `None` if the node is in no ring.
pub fn durability_summary(s: &v1::StatusResponse) -> Option<String> {
    let d = s.durability.as_ref().filter(|_| !s.ring.is_empty() && s.phase() != v1::Phase::Probation)?;
    let durable = count_text(d.members_durable, "durable node");
    let impaired = s.availability.iter().flat_map(|a| &a.impaired);
    let gone = impaired.filter(|m| m.impairment() == v1::Impairment::DiskGone).count();
    Some(if d.survives_restart {
        format!("{durable}: the data survives a restart of all nodes")
    } else if gone > 0 {
        format!("{durable}, {gone} of them without its files: a restart of all nodes can lose data")
    } else if d.members_durable == 0 && d.absent.is_empty() {
        "memory only: the data does not survive a restart of all nodes".to_owned()
    } else {
        let (volatile, all) = (d.partitions_volatile, d.partitions);
        format!("{durable}: a restart of all nodes can lose writes in {volatile} of {all} partitions")
    })
}

/// What a node holds: "3 keys", or "1 key and 2 leases".
pub fn contents(keys: u64, leases: u64) -> String {
    match leases {
        0 => count_text(keys, "key"),
        _ => format!("{} and {}", count_text(keys, "key"), count_text(leases, "lease")),
    }
}

/// The ring's health in one sentence.
pub fn health_summary(s: &v1::StatusResponse) -> String {
    format!(
        "{}, {}, can lose {}",
        count_text(s.members_alive, "node"),
        count_text(s.replication_factor, "replica"),
        count_text(s.tolerated_failures, "node"),
    )
}

/// Notes on what is no problem of the ring, one sentence each.
pub fn notes(s: &v1::StatusResponse) -> Vec<String> {
    // A lost member is only a note once the ring has recovered from its loss. Until then it is a finding.
    let is_replaced = s.members_lost > 0 && s.fully_replicated && s.findings.is_empty();
    let who = || count_text(s.members_lost, "member");
    let outcome = match s.members_alive < s.replication_factor {
        true => "add a node to replace the lost replicas",
        false => "all replicas have been replaced",
    };
    let replaced = is_replaced.then(|| format!("{} lost in the last hour; {outcome}", who()));
    let unfinished =
        s.durability.as_ref().filter(|d| !s.ring.is_empty() && d.feature_level < d.feature_level_max);
    let upgrade = unfinished.map(|d| {
        format!(
            "an upgrade is unfinished: the ring is at feature level {} of {}; see 'kvnode upgrade status'",
            d.feature_level, d.feature_level_max
        )
    });
    let unzoned = s.zones.as_ref().filter(|z| z.count > 0 && z.members_without_zone > 0).map(|z| {
        let (count, verb) =
            (z.members_without_zone, if z.members_without_zone == 1 { "has" } else { "have" });
        format!(
            "{} {verb} no --zone, so it is unknown whether the ring can lose a zone",
            count_text(count, "node")
        )
    });
    let zones = s.zones.as_ref().and_then(|z| {
        Some(format!("the ring can lose {} of {}", z.tolerated_failures?, count_text(z.count, "zone")))
    });
    let failing = s.failing_services.as_ref().filter(|f| f.instances > 0).map(|f| {
        let (instances, services) = (count_text(f.instances, "instance"), count_text(f.services, "service"));
        let names = names_text(&f.names, f.services);
        format!("health checks fail for {instances} of {services}{names}; 'kvnode services --all' shows them")
    });
    let dead = s.dead_hosts.as_ref().filter(|dead| dead.count > 0).map(|dead| {
        let (hosts, names) = (count_text(dead.count, "host"), names_text(&dead.names, dead.count));
        format!("no heartbeat arrives from {hosts}{names}; 'kvnode hosts' lists all hosts")
    });
    [zones, replaced, upgrade, unzoned, dead, failing, largest_note(s), backup_note(s)]
        .into_iter()
        .chain(layout_notes(s))
        .flatten()
        .collect()
}

/// What a standby follows, and how far it is behind.
pub fn standby_summary(standby: &v1::Standby) -> String {
    let state = match standby.lag_ms {
        _ if standby.is_promoting => "being promoted".to_owned(),
        Some(lag_ms) => format!("at most {} behind {}", age_text(lag_ms.div_ceil(1000)), standby.source_ring),
        // The standby has not reached a restore point.
        None => "without a whole point".to_owned(),
    };
    format!("standby of {}, {state}; it serves no client until 'kvnode promote'", standby.destination)
}

/// Names the largest parts of the data, which a status has only when memory is nearly full.
fn largest_note(s: &v1::StatusResponse) -> Option<String> {
    let part = |part: &v1::Usage| {
        let name = match (part.collection.as_str(), part.folder.as_str()) {
            ("", "") => "the plain keys in no folder".to_owned(),
            ("", folder) => format!("\"{}\"", key_text(folder)),
            (collection, _) => format!("the collection \"{}\"", key_text(collection)),
        };
        format!("{name} with {}", rounded_size_text(part.bytes))
    };
    let parts = s.largest.iter().map(part).collect::<Vec<_>>().join(", ");
    (!parts.is_empty()).then(|| {
        format!("memory is nearly full, and the largest parts of the data are {parts}; see 'kvnode usage'")
    })
}

/// With continuous backups, how much is not saved yet. Otherwise the age of the last backup, if there is one.
fn backup_note(s: &v1::StatusResponse) -> Option<String> {
    let last = s.last_backup_age_seconds.map(age_text);
    let Some(unsaved_s) = s.unsaved_seconds.filter(|_| s.backup_continuous) else {
        return last.map(|age| format!("the last backup was {age} ago"));
    };
    let full = last.map(|age| format!("; the last full backup was {age} ago")).unwrap_or_default();
    Some(format!("a disaster now would lose at most {} of writes{full}", age_text(unsaved_s)))
}

/// From this many nodes on, two of them fail together too often for three replicas.
const OUTGROWN_NODES_MIN: u32 = 10;

/// Advice on the number of replicas and on their placement.
fn layout_notes(s: &v1::StatusResponse) -> [Option<String>; 2] {
    // Zones that are single machines stop protecting once there are many, because two of them then often fail
    // together.
    let has_zones = s.zones.as_ref().is_some_and(|z| {
        let is_of_machines = z.zone.starts_with("machine:") && z.count >= OUTGROWN_NODES_MIN;
        z.count >= 3 && z.members_without_zone == 0 && !is_of_machines
    });
    let outgrown = (s.holders >= OUTGROWN_NODES_MIN && s.replication_factor < 5 && !has_zones).then(|| {
        format!(
            "among {} nodes, a few failures at once can stop keys that have {}: set --zone on every node, with at least three zones, or run 'kvnode replicas 5'",
            s.holders,
            count_text(s.replication_factor, "replica")
        )
    });
    // The placement is mentioned only after an upgrade has finished, and only if some holders can be without
    // a given partition.
    let is_upgraded = s.durability.as_ref().is_some_and(|d| d.feature_level >= d.feature_level_max);
    let scattered = (s.placement() == v1::Placement::Scattered
        && is_upgraded
        && s.holders > s.replication_factor)
        .then(|| {
            "replicas are scattered, so nearly all nodes share data; see 'kvnode placement --help'".to_owned()
        });
    [outgrown, scattered]
}

/// The first of `count` names, in parentheses. Clients choose them, and must not control the terminal.
fn names_text(names: &[String], count: u32) -> String {
    let more = if names.len() < usize::try_from(count).unwrap_or(usize::MAX) { ", ..." } else { "" };
    let list = names.join(", ").replace(char::is_control, " ");
    if names.is_empty() { String::new() } else { format!(" ({list}{more})") }
}

/// A time span in its largest unit of which it has at least two, such as "23 hours".
pub fn age_text(seconds: u64) -> String {
    let mut units = [(86_400, "day"), (3600, "hour"), (60, "minute")].into_iter();
    let (length, unit) = units.find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "second"));
    count_text(seconds / length, unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_with_too_few_members_has_replaced_no_replicas() {
        for (members_alive, part) in [(2, "add a node"), (3, "have been replaced")] {
            let status = v1::StatusResponse {
                members_alive,
                members_lost: 1,
                replication_factor: 3,
                fully_replicated: true,
                ..Default::default()
            };
            assert!(notes(&status).concat().contains(part), "{members_alive} members");
        }
    }

    #[test]
    fn zone_tolerance_is_claimed_only_if_every_zone_is_known() {
        let status = |count, members_without_zone, tolerated_failures| v1::StatusResponse {
            members_alive: 9,
            replication_factor: 3,
            tolerated_failures: 1,
            zones: Some(v1::Zones { zone: String::new(), count, members_without_zone, tolerated_failures }),
            ..v1::StatusResponse::default()
        };
        assert_eq!(health_summary(&status(3, 0, Some(1))), "9 nodes, 3 replicas, can lose 1 node");
        assert_eq!(notes(&status(3, 0, Some(1))), ["the ring can lose 1 of 3 zones"]);
        assert_eq!(notes(&status(1, 0, Some(0))), ["the ring can lose 0 of 1 zone"]);
        assert_eq!(
            notes(&status(3, 1, None)),
            ["1 node has no --zone, so it is unknown whether the ring can lose a zone"]
        );
        assert!(notes(&status(0, 9, None)).is_empty());
    }

    fn durable_ring(partitions_without_quorum: u32) -> v1::StatusResponse {
        let node =
            |last| v1::Node { id: format!("n-{last}"), overlay_address: format!("10.0.0.{last}:14195") };
        v1::StatusResponse {
            phase: v1::Phase::Member.into(),
            ring: "r-1".to_owned(),
            findings: vec!["slow".to_owned(), "stuck".to_owned()],
            severities: vec![v1::Severity::Warning.into(), v1::Severity::Critical.into()],
            durability: Some(v1::Durability {
                members_durable: 1,
                survives_restart: true,
                partitions: 1024,
                ..v1::Durability::default()
            }),
            availability: Some(v1::Availability {
                partitions_without_quorum,
                missing: vec![node(2), node(3)],
                ..v1::Availability::default()
            }),
            ..v1::StatusResponse::default()
        }
    }

    #[test]
    fn a_report_has_the_worst_line_first_and_does_not_reassure_in_an_outage() {
        let severities = |s| report(&s).iter().map(|line| line.severity).collect::<Vec<_>>();
        assert_eq!(severities(durable_ring(0)), [Severity::Critical, Severity::Warning, Severity::Good]);
        assert_eq!(severities(durable_ring(1)), [Severity::Critical, Severity::Warning]);
        let of_older_node = v1::StatusResponse { severities: Vec::new(), ..durable_ring(1) };
        assert_eq!(severities(of_older_node), [Severity::Warning; 2]);
    }

    #[test]
    fn an_outage_says_how_much_of_the_ring_it_affects() {
        let summary = |partitions| outage(&durable_ring(partitions)).map(|outage| outage.summary);
        assert_eq!(summary(0), None);
        let start = "no quorum: 2 nodes do not respond, so";
        assert_eq!(summary(1024), Some(format!("{start} no key can be read or written")));
        assert_eq!(
            summary(9),
            Some(format!("{start} the keys of 9 of 1024 partitions cannot be read or written"))
        );
    }
}
