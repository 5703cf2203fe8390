//! `status`, `members`, `ring`, `locate`, `leave`.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::{Output, columns, rows};
use clap::Args;
use errors::{Diagnostic, Exit};
use formats::status::{self, address_of, id_of, kind_name, phase_name, state_name, version_text};
use proto::v1;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// Show node and ring status.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode status\n  kvnode status --endpoint 10.2.1.3:8000 -o json")]
pub(crate) struct Status {}

/// List the members of the ring.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode members\n  kvnode members -o table")]
pub(crate) struct Members {}

/// Show which nodes hold each range of partitions.
#[derive(Debug, Args)]
#[command(
    after_help = "A piece is a range of adjacent partitions whose replica in one slot is on the same node.\n\nExamples:\n  kvnode ring\n  kvnode ring -o json"
)]
pub(crate) struct Ring {}

/// Show the replicas of a key.
#[derive(Debug, Args)]
#[command(
    after_help = "The replica marked 'home' is the preferred leader.\n\nExamples:\n  kvnode locate greeting\n  kvnode locate greeting -o json"
)]
pub(crate) struct Locate {
    /// The key, which need not exist
    key: String,
}

/// Make a node hand over its data and leave the ring.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode leave\n  kvnode leave --endpoint 10.2.1.4:8000 --timeout 1m")]
pub(crate) struct Leave {
    /// Wait this long first, so that load balancers can drain the node
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = config::duration)]
    after: Duration,
    /// Try even if data would then be only in memory, or seems not to fit
    #[arg(long)]
    force: bool,
}

/// What the ring survives, and the state of the node's disk.
fn durability_lines(s: &v1::StatusResponse) -> String {
    let summary = status::durability_summary(s).map(|summary| format!("{summary}\n"));
    let disk = s.durability.as_ref().and_then(|d| d.disk.as_ref()).map(|disk| {
        format!(
            "{} bytes on disk in {}, {} bytes free; the last sync took {} us\n",
            disk.used_bytes, disk.path, disk.free_bytes, disk.last_sync_microseconds
        )
    });
    summary.into_iter().chain(disk).collect()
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

fn zone_text(zone: &str) -> String {
    if zone.is_empty() { "-" } else { zone }.to_owned()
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
            ("node", node.clone()),
            ("address", address.clone()),
            ("phase", phase.clone()),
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
        let mut plain = format!(
            "{}\nring {ring}\nnode {node} at {address}, {phase}, version {}, up {} s\n\
             {} using {} of {} bytes of memory on this node\n",
            status::health_summary(&s),
            s.version,
            s.uptime_seconds,
            status::contents(s.keys, s.leases),
            s.bytes,
            s.bytes_max,
        );
        // Older nodes do not report this.
        if !s.access.is_empty() {
            plain.push_str(&format!("{}\n", s.access));
        }
        plain.push_str(&durability_lines(&s));
        for f in &s.findings {
            plain.push_str(&format!("finding: {f}\n"));
        }
        let notes = status::notes(&s);
        for n in &notes {
            plain.push_str(&format!("note: {n}\n"));
        }
        let json = status::status(&s);
        let mut table: Vec<Vec<String>> = fields.into_iter().map(|(n, v)| vec![n.to_owned(), v]).collect();
        table.extend(status::durability_summary(&s).map(|summary| vec!["durability".to_owned(), summary]));
        table.extend(s.durability.iter().flat_map(durability_fields).map(|(n, v)| vec![n.to_owned(), v]));
        table.extend(s.zones.iter().flat_map(zone_fields).map(|(n, v)| vec![n.to_owned(), v]));
        table.extend(s.availability.iter().flat_map(availability_fields).map(|(n, v)| vec![n.to_owned(), v]));
        table.extend(s.findings.iter().map(|f| vec!["finding".to_owned(), f.clone()]));
        table.extend(notes.into_iter().map(|n| vec!["note".to_owned(), n]));
        let mut output = Output::new(plain, json, rows(&["WHAT", "VALUE"], table));
        if !s.findings.is_empty() {
            output.exit = Exit::Findings;
        }
        Ok(output)
    }
}

impl Members {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let members = target.connect().await?.members().await.map_err(diagnose)?;
        let mut table = Vec::new();
        for m in &members {
            let (id, overlay) = (id_of(m.node.as_ref()), address_of(m.node.as_ref()));
            let trip = m.round_trip_microseconds.map_or_else(|| "-".to_owned(), |us| format!("{us} us"));
            let client = if m.client_address.is_empty() { "-" } else { &m.client_address };
            let problems = status::problems(m);
            table.push(vec![
                if m.is_self { format!("{id} *") } else { id.clone() },
                overlay.clone(),
                client.to_owned(),
                if m.is_absent { "absent".to_owned() } else { state_name(m.state) },
                m.keys.to_string(),
                m.bytes.to_string(),
                format!("{} ms", m.heard_ago_milliseconds),
                trip,
                m.end.clone(),
                kind_name(m.kind()).to_owned(),
                version_text(m).to_owned(),
                zone_text(&m.zone),
                m.bytes_max.to_string(),
                if problems.is_empty() { "-".to_owned() } else { problems.join(",") },
            ]);
        }
        let head = &[
            "NODE",
            "OVERLAY",
            "CLIENTS",
            "STATE",
            "KEYS",
            "BYTES",
            "HEARD",
            "RTT",
            "END",
            "KIND",
            "VERSION",
            "ZONE",
            "BYTES_MAX",
            "PROBLEMS",
        ];
        let table = rows(head, table);
        Ok(Output::new(columns(&table), status::members(&members), table))
    }
}

impl Ring {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let ring = target.connect().await?.ring().await.map_err(diagnose)?;
        let mut table = Vec::new();
        for p in &ring.pieces {
            let (id, address) = (id_of(p.owner.as_ref()), address_of(p.owner.as_ref()));
            let state = if p.live { "live" } else { "not live" };
            table.push(vec![
                p.slot.to_string(),
                p.first_offset.clone(),
                p.last_offset.clone(),
                id.clone(),
                address.clone(),
                state.to_owned(),
            ]);
        }
        let table = rows(&["SLOT", "FIRST", "LAST", "NODE", "OVERLAY", "STATE"], table);
        Ok(Output::new(columns(&table), status::ring(&ring), table))
    }
}

impl Locate {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let l = target.connect().await?.locate(&self.key).await.map_err(diagnose)?;
        let mut table = Vec::new();
        for r in &l.replicas {
            let (id, address) = (id_of(r.owner.as_ref()), address_of(r.owner.as_ref()));
            let is_home = r.slot == l.home_slot;
            table.push(vec![
                r.slot.to_string(),
                r.position.clone(),
                id.clone(),
                address.clone(),
                if is_home { "home".to_owned() } else { String::new() },
            ]);
        }
        let table = rows(&["SLOT", "POSITION", "NODE", "OVERLAY", ""], table);
        Ok(Output::new(columns(&table), status::location(&self.key, &l), table))
    }
}

impl Leave {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        tokio::time::sleep(self.after).await;
        let (client, until) = (target.connect().await?, Instant::now() + target.timeout());
        let leave = async || if self.force { client.force_leave().await } else { client.leave().await };
        let mut is_clean = leave().await.map_err(diagnose)?;
        // The call returns after a while even if the handover is still in progress.
        while !is_clean && Instant::now() < until {
            is_clean = leave().await.map_err(diagnose)?;
        }
        if !is_clean {
            return Err(Diagnostic::new(
                errors::LEAVE_UNCLEAN,
                "the node is leaving, but has not yet handed over all of its data",
                "other nodes did not take over its replicas in time; 'kvnode status' shows if they lack room",
                "the handover continues: wait with 'kvnode leave --timeout 10m' before stopping the node",
            ));
        }
        let table = rows(&["LEFT"], vec![vec!["true".to_owned()]]);
        let message = "the node has left its ring; its process can be stopped";
        Ok(Output {
            has_changed: true,
            ..Output::new(message, json!({ "left": true, "clean": true }), table)
        })
    }
}
