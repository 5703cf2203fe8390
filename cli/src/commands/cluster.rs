//! `members` and `ring`. Scripts parse the plain output in a pipe, so only a terminal gets the shorter forms.

mod shares;

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Output, columns, is_piped, rows, size_cell};
use clap::Args;
use errors::Diagnostic;
use formats::status::{self, address_of, id_of, kind_name, version_text, zone_text};
use proto::v1;
use shares::{has_left, partitions_held, share_rows, state_text};
use std::collections::BTreeMap;

/// On a terminal, `members` drops these columns, in this order, until its lines have at most `LINE_CHARS_MAX`
/// characters.
const OPTIONAL_COLUMNS: [&str; 7] = ["RTT", "HEARD", "CLIENTS", "BYTES_MAX", "KEYS", "BYTES", "PARTITIONS"];
const LINE_CHARS_MAX: usize = 100;

/// List the members of the ring.
#[derive(Debug, Args)]
#[command(after_help = "A terminal gets the main columns. A pipe and -o table get all of them.\n\n\
    Examples:\n  kvnode members\n  kvnode members -o table")]
pub(crate) struct Members {
    /// Show only the node's links to the other members, and the replicas that it is sending over them.
    #[arg(long)]
    links: bool,
}

/// Show each node's position on the ring and its share of the replicas.
#[derive(Debug, Args)]
#[command(
    after_help = "A terminal gets a line for each node. A pipe, -o table and -o json get a line for each range of partitions whose replica in one slot is on the same node.\n\nExamples:\n  kvnode ring\n  kvnode ring -o table\n  kvnode ring -o json"
)]
pub(crate) struct Ring {}

fn member_rows(
    members: &[v1::Member],
    held: &BTreeMap<String, usize>,
    size: fn(u64) -> String,
) -> Vec<Vec<String>> {
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let row = |m: &v1::Member| {
        let id = id_of(m.node.as_ref());
        let partitions = held.get(&id).copied().unwrap_or(0).to_string();
        vec![
            if m.is_self { format!("{id} *") } else { id },
            address_of(m.node.as_ref()),
            or_dash(m.client_address.clone()),
            state_text(m),
            m.keys.to_string(),
            size(m.bytes),
            format!("{} ms", m.heard_ago_milliseconds),
            or_dash(m.round_trip_microseconds.map(|us| format!("{us} us")).unwrap_or_default()),
            m.end.clone(),
            kind_name(m.kind()).to_owned(),
            version_text(m).to_owned(),
            zone_text(&m.zone),
            size(m.bytes_max),
            or_dash(status::problems(m).join(",")),
            partitions,
        ]
    };
    let head = [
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
        "PARTITIONS",
    ];
    let mut table = rows(&head, members.iter().map(row).collect());
    // On a terminal, PARTITIONS takes the place of the 32 digits of END.
    if let Some(end) = head.iter().position(|name| *name == "END").filter(|_| !is_piped()) {
        table.iter_mut().for_each(|row| drop(row.swap_remove(end)));
    }
    table
}

/// Drops the columns without any value, and then optional ones until the table fits.
fn narrowed(mut table: Vec<Vec<String>>) -> Vec<Vec<String>> {
    for name in ["ZONE", "PROBLEMS"].into_iter().chain(OPTIONAL_COLUMNS) {
        let Some(column) = table[0].iter().position(|head| head == name) else { continue };
        let is_empty = table[1..].iter().all(|row| row[column] == "-");
        let is_too_wide = columns(&table).lines().any(|line| line.chars().count() > LINE_CHARS_MAX);
        // ZONE is optional too if every node has the default zone, which only names its machine.
        let is_of_machines = table[1..].iter().all(|row| row[column].starts_with(ring::Zone::MACHINE_PREFIX));
        if is_empty || is_too_wide && (is_of_machines || OPTIONAL_COLUMNS.contains(&name)) {
            table.iter_mut().for_each(|row| drop(row.remove(column)));
        }
    }
    table
}

/// The cells for a transfer: its partitions, the bytes that are done and left, and the time that is left.
fn transfer_cells(t: v1::Transfer, size: fn(u64) -> String) -> [String; 4] {
    let time_left = match t.remaining_seconds {
        _ if t.is_outrun => "outrun".to_owned(),
        Some(seconds) => format!("{seconds}s"),
        None => "-".to_owned(),
    };
    [t.partitions.to_string(), size(t.sent_bytes), size(t.remaining_bytes), time_left]
}

fn link_rows(members: &[v1::Member], size: fn(u64) -> String) -> Vec<Vec<String>> {
    let dash = || "-".to_owned();
    let row = |m: &v1::Member| {
        let link = m.link.unwrap_or_default();
        let mut cells = vec![
            address_of(m.node.as_ref()),
            link.round_trip_microseconds
                .map_or_else(dash, |us| format!("{}.{:02}ms", us / 1000, us % 1000 / 10)),
            format!("{}/s", size(link.bytes_per_second)),
            size(link.backlog_bytes),
            size(link.sent_bytes),
        ];
        cells
            .extend(m.transfer.map_or_else(|| core::array::from_fn(|_| dash()), |t| transfer_cells(t, size)));
        cells
    };
    let head = ["LINK_TO", "RTT", "RATE", "BACKLOG", "SENT", "TRANSFERS", "DONE", "LEFT", "TIME_LEFT"];
    rows(&head, members.iter().filter(|m| m.link.is_some() || m.transfer.is_some()).map(row).collect())
}

impl Members {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let members = client.members().await.map_err(diagnose)?;
        // The table has exact sizes on a terminal too.
        let exact = |bytes: u64| bytes.to_string();
        let links = link_rows(&members, size_cell);
        let (plain, table) = if self.links {
            (columns(&links), link_rows(&members, exact))
        } else {
            let held = partitions_held(&client.ring().await.map_err(diagnose)?);
            // A terminal does not show other members that have left.
            let shown: Vec<v1::Member> =
                members.iter().filter(|m| is_piped() || m.is_self || !has_left(m)).cloned().collect();
            let shown = member_rows(&shown, &held, size_cell);
            let mut plain = columns(&if is_piped() { shown } else { narrowed(shown) });
            // The links follow if there is a row besides the heading. They are omitted in a pipe, where each
            // line is a member.
            if links.len() > 1 && !is_piped() {
                plain = format!("{plain}\n{}", columns(&links));
            }
            (plain, member_rows(&members, &held, exact))
        };
        let mut output = Output::new(plain, status::members(&members), table);
        output.warnings.extend(outage::warning(&client).await);
        Ok(output)
    }
}

impl Ring {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let ring = client.ring().await.map_err(diagnose)?;
        let row = |p: &v1::Piece| {
            // A terminal gets the partition's number, if the node has sent it. A pipe gets the offset in the
            // ring, which has 32 hexadecimal digits.
            let bound = |partition: Option<u32>, offset: &str| {
                partition.filter(|_| !is_piped()).map_or_else(|| offset.to_owned(), |n| n.to_string())
            };
            vec![
                p.slot.to_string(),
                bound(p.first_partition, &p.first_offset),
                bound(p.last_partition, &p.last_offset),
                id_of(p.owner.as_ref()),
                address_of(p.owner.as_ref()),
                if p.live { "live" } else { "not live" }.to_owned(),
            ]
        };
        let table = rows(
            &["SLOT", "FIRST", "LAST", "NODE", "OVERLAY", "STATE"],
            status::copies(&ring).iter().map(row).collect(),
        );
        let plain = if is_piped() {
            columns(&table)
        } else {
            columns(&share_rows(&client.members().await.map_err(diagnose)?, &ring))
        };
        let mut output = Output::new(plain, status::ring(&ring), table);
        output.warnings.extend(outage::warning(&client).await);
        Ok(output)
    }
}
