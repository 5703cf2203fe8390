//! `status`: what a node knows about itself and its ring, as sentences (`plain`), as a table and as JSON.
//!
//! Scripts read the sentences too, so some details appear only on a terminal, where `is_piped` is false.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::{Output, is_piped, rows, size_cell, size_phrase};
use clap::Args;
use errors::{Diagnostic, Exit};
use formats::health::{self, Outage};
use formats::status::{self, address_of, id_of, kind_name, node_text, phase_name, zone_text};
use proto::v1;
use std::collections::BTreeMap;

/// A node reports more free space than this for a file system without a size.
const UNLIMITED_BYTES_MIN: u64 = 1 << 62;

/// Show node and ring status.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode status\n  kvnode status --endpoint 10.2.1.3:8000 -o json")]
pub(crate) struct Status {}

fn outage_lines(outage: &Outage) -> Vec<String> {
    let missing = outage.missing.iter().map(|node| format!("  missing  {}", node_text(node)));
    let advice = outage.advice.iter().map(|advice| format!("  fix      {advice}"));
    [outage.summary.clone()].into_iter().chain(missing).chain(advice).collect()
}

/// One line for each group of nodes that trust the same secrets. A node's first ID is that of the secret in
/// use.
fn secret_lines(s: &v1::StatusResponse) -> Vec<String> {
    let mut groups = BTreeMap::<&[String], Vec<&str>>::new();
    for node in &s.secrets {
        groups.entry(&node.ids).or_default().push(&node.client_address);
    }
    let line = |(ids, nodes): (&[String], Vec<&str>)| {
        let is_everywhere =
            nodes.len() == s.secrets.len() && u32::try_from(nodes.len()) == Ok(s.members_alive);
        let nodes = if is_everywhere { "every live node".to_owned() } else { nodes.join(", ") };
        match ids {
            [] => format!("no secret at {nodes}"),
            [used] => format!("secret {used} in use at {nodes}"),
            [used, others @ ..] => {
                format!("secret {used} in use and {} trusted at {nodes}", others.join(", "))
            }
        }
    };
    groups.into_iter().map(line).collect()
}

/// The line that names the ring. Scripts take all that follows "ring" for the ID, so only a terminal shows
/// the name.
fn ring_line(s: &v1::StatusResponse) -> String {
    if s.ring.is_empty() {
        "in no ring".to_owned()
    } else if s.ring_name.is_empty() || is_piped() {
        format!("ring {}", s.ring)
    } else {
        format!("ring {} ({})", s.ring_name, s.ring)
    }
}

/// The status for people. Scripts read its first line.
fn plain(s: &v1::StatusResponse) -> String {
    let outage = health::outage(s);
    let mut lines = vec![health::health_summary(s)];
    lines.extend(outage.iter().flat_map(outage_lines));
    let mut findings = s.findings.iter().map(|finding| format!("finding: {finding}"));
    if let Some(standby) = &s.standby {
        lines.push(health::standby_summary(standby));
    } else if s.awaits_restore || matches!(s.phase(), v1::Phase::Joining | v1::Phase::Probation) {
        // The summary of such a node looks like that of a healthy single node. The first finding says what
        // the node waits for, so it is moved up.
        lines.extend(findings.next());
    }
    let (node, address) = (id_of(s.node.as_ref()), address_of(s.node.as_ref()));
    let (used, limit) = (size_cell(s.bytes), size_phrase(s.bytes_max));
    lines.extend([
        ring_line(s),
        format!(
            "node {node} at {address}, {}, version {}, up {} s",
            phase_name(s.phase),
            s.version,
            s.uptime_seconds
        ),
        format!("{} using {used} of {limit} of memory on this node", health::contents(s.keys, s.leases)),
    ]);
    // This line is only for a terminal, because scripts may count the lines.
    lines.extend(s.memory.as_ref().filter(|_| !is_piped()).map(|memory| {
        let used = memory.classes.iter().filter(|class| class.bytes > 0);
        let used: Vec<_> =
            used.map(|class| format!("; {} {}", class.name, size_phrase(class.bytes))).collect();
        format!("{} left for data{}", size_phrase(memory.data_bytes_free), used.concat())
    }));
    lines.push(s.access.clone());
    lines.extend(secret_lines(s));
    lines.extend(health::durability_summary(s).filter(|_| outage.is_none()));
    lines.extend(s.durability.as_ref().and_then(|d| d.disk.as_ref()).map(|disk| {
        let used = size_phrase(disk.used_bytes);
        let free = match disk.free_bytes {
            UNLIMITED_BYTES_MIN.. if !is_piped() => "without a size limit".to_owned(),
            bytes => format!("{} free", size_phrase(bytes)),
        };
        format!(
            "{used} on disk in {}, {free}; the last sync took {} us",
            disk.path, disk.last_sync_microseconds
        )
    }));
    lines.extend(findings);
    lines.extend(health::notes(s).iter().filter(|_| outage.is_none()).map(|note| format!("note: {note}")));
    // A person is reminded of backups if the ring has data that was never saved, unless it is a standby or
    // has an outage.
    if s.last_backup_age_seconds.is_none()
        && s.standby.is_none()
        && s.keys > 0
        && outage.is_none()
        && !is_piped()
    {
        lines.push("note: no backup is known; see 'kvnode backup --help'".to_owned());
    }
    lines.join("\n")
}

fn durability_fields(d: &v1::Durability) -> Vec<(&'static str, String)> {
    let mut fields = vec![
        ("kind", kind_name(d.kind()).to_owned()),
        ("feature_level", d.feature_level.to_string()),
        ("survives_restart", d.survives_restart.to_string()),
        ("members_durable", d.members_durable.to_string()),
        ("members_absent", d.absent.len().to_string()),
        ("partitions_volatile", d.partitions_volatile.to_string()),
        ("partitions_recovering", d.partitions_recovering.to_string()),
        ("partitions_damaged", d.partitions_damaged.to_string()),
    ];
    if let Some(disk) = &d.disk {
        fields.extend([
            ("data_dir", disk.path.clone()),
            ("disk_used_bytes", disk.used_bytes.to_string()),
            ("disk_free_bytes", disk.free_bytes.to_string()),
            ("last_sync_microseconds", disk.last_sync_microseconds.to_string()),
        ]);
    }
    fields
}

fn zone_fields(z: &v1::Zones) -> [(&'static str, String); 3] {
    let tolerated = z.tolerated_failures.map_or_else(|| "-".to_owned(), |n| n.to_string());
    [("zone", zone_text(&z.zone)), ("zones", z.count.to_string()), ("tolerated_zone_failures", tolerated)]
}

fn availability_fields(a: &v1::Availability) -> [(&'static str, String); 8] {
    [
        ("partitions_under_replicated", a.partitions_under_replicated.to_string()),
        ("partitions_without_quorum", a.partitions_without_quorum.to_string()),
        ("partitions_unserved", a.partitions_unserved.to_string()),
        ("partitions_stuck", a.stuck.len().to_string()),
        ("members_impaired", a.impaired.len().to_string()),
        ("links_relayed", a.relayed_links.len().to_string()),
        ("replicas_refused", a.replicas_refused.iter().map(|r| u64::from(r.count)).sum::<u64>().to_string()),
        ("replicas_stopped", a.stopped.len().to_string()),
    ]
}

impl Status {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let s = target.connect().await?.status().await.map_err(diagnose)?;
        let (node, address) = (id_of(s.node.as_ref()), address_of(s.node.as_ref()));
        let phase = phase_name(s.phase);
        let ring = if s.ring.is_empty() { "no ring" } else { &s.ring };
        let fields = [
            ("node", node),
            ("address", address),
            ("phase", phase),
            ("ring", ring.to_owned()),
            ("version", s.version.clone()),
            ("uptime_seconds", s.uptime_seconds.to_string()),
            ("members_alive", s.members_alive.to_string()),
            ("members_lost", s.members_lost.to_string()),
            ("replication_factor", s.replication_factor.to_string()),
            ("tolerated_failures", s.tolerated_failures.to_string()),
            ("fully_replicated", s.fully_replicated.to_string()),
            ("keys", s.keys.to_string()),
            ("leases", s.leases.to_string()),
            ("bytes", s.bytes.to_string()),
            ("bytes_max", s.bytes_max.to_string()),
            ("pieces", s.pieces.to_string()),
            ("lineage", s.lineage.to_string()),
            ("operations_open", s.operations_open.to_string()),
            ("access", s.access.clone()),
        ];
        let json = status::status(&s);
        let mut table: Vec<Vec<String>> = fields.into_iter().map(|(n, v)| vec![n.to_owned(), v]).collect();
        table.extend(health::durability_summary(&s).map(|summary| vec!["durability".to_owned(), summary]));
        table.extend(s.durability.iter().flat_map(durability_fields).map(|(n, v)| vec![n.to_owned(), v]));
        table.extend(s.zones.iter().flat_map(zone_fields).map(|(n, v)| vec![n.to_owned(), v]));
        table.extend(s.availability.iter().flat_map(availability_fields).map(|(n, v)| vec![n.to_owned(), v]));
        if let Some(memory) = &s.memory {
            table.push(vec!["data_bytes_max".to_owned(), memory.data_bytes_max.to_string()]);
            table.push(vec!["data_bytes_free".to_owned(), memory.data_bytes_free.to_string()]);
            table.extend(
                memory.classes.iter().map(|c| vec![format!("memory_{}", c.name), c.bytes.to_string()]),
            );
        }
        let optional = [
            (
                "certificate_expires_seconds",
                s.certificates.and_then(|c| c.node_seconds).map(|at| at.to_string()),
            ),
            ("last_backup_age_seconds", s.last_backup_age_seconds.map(|age| age.to_string())),
            ("failing_instances", s.failing_services.as_ref().map(|f| f.instances.to_string())),
            ("ring_name", Some(s.ring_name.clone()).filter(|name| !name.is_empty())),
            ("dead_hosts", s.dead_hosts.as_ref().map(|dead| dead.count.to_string())),
            ("unsaved_seconds", s.unsaved_seconds.map(|age| age.to_string())),
            ("placement", Some(status::placement_name(s.placement()).to_owned())),
            ("holders", Some(s.holders.to_string())),
            ("standby_of", s.standby.as_ref().map(|standby| standby.destination.clone())),
            (
                "standby_lag_ms",
                s.standby.as_ref().and_then(|standby| standby.lag_ms).map(|lag| lag.to_string()),
            ),
        ];
        table.extend(optional.into_iter().filter_map(|(name, value)| Some(vec![name.to_owned(), value?])));
        table.extend(secret_lines(&s).into_iter().map(|line| vec!["secret".to_owned(), line]));
        table.push(vec!["severity".to_owned(), health::severity(&s).name().to_owned()]);
        table.extend(health::outage(&s).map(|outage| vec!["outage".to_owned(), outage.summary]));
        table.extend(s.findings.iter().map(|f| vec!["finding".to_owned(), f.clone()]));
        table.extend(health::notes(&s).into_iter().map(|n| vec!["note".to_owned(), n]));
        let mut output = Output::new(plain(&s), json, rows(&["WHAT", "VALUE"], table));
        if !s.findings.is_empty() {
            output.exit = Exit::Findings;
        }
        Ok(output)
    }
}
