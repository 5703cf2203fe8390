//! `replicas` and `placement`: change the ring's layout, and follow the moves.

use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::options::ClientOptions;
use crate::output::{Output, print_stderr, rows, size_phrase};
use clap::{Args, ValueEnum};
use client::Client;
use core::time::Duration;
use errors::{Diagnostic, Exit, count_text};
use formats::status::{node_list, nodes, placement_name};
use proto::v1::{self, ChangeLayoutRequest, ChangeLayoutResponse};
use serde_json::json;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The command stops waiting after this long without a finished move. The ring keeps trying.
const STALL_TIME: Duration = Duration::from_mins(2);

/// Show or change the number of copies of each key.
///
/// The ring keeps serving while it copies or drops replicas, and continues if this command is interrupted. A
/// number that does not fit into the nodes' memory and disks is refused. The exit code is 8 if partitions
/// have yet to move.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode replicas\n  kvnode replicas 5\n  kvnode replicas 3 --yes")]
pub(crate) struct Replicas {
    /// The new number: 1, 3, 4, 5 or 7
    #[arg(value_name = "N")]
    number: Option<u32>,
    #[command(flatten)]
    how: How,
}

/// Show or change the rule that chooses the nodes of each key.
///
/// Nearly all replicas move, a few at a time. The ring keeps serving, and continues if this command is
/// interrupted. A ring that is too full is refused. The exit code is 8 if partitions have yet to move.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode placement\n  kvnode placement successors")]
pub(crate) struct Placement {
    /// The new rule
    rule: Option<Rule>,
    #[command(flatten)]
    how: How,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Rule {
    /// On the nodes that follow the key's position, so that few nodes share data
    Successors,
    /// On any nodes, so that nearly all nodes share data
    Scattered,
}

#[derive(Debug, Args)]
struct How {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Return at once, without waiting for the replicas to move
    #[arg(long)]
    no_wait: bool,
}

impl Replicas {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        run(target, ChangeLayoutRequest { replicas: self.number, ..Default::default() }, &self.how).await
    }
}

impl Placement {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let placement = match self.rule {
            None => v1::Placement::Unspecified,
            Some(Rule::Successors) => v1::Placement::Successors,
            Some(Rule::Scattered) => v1::Placement::Scattered,
        };
        run(target, ChangeLayoutRequest { placement: placement.into(), ..Default::default() }, &self.how)
            .await
    }
}

/// Shows the layout, or changes it: makes a dry run, asks for confirmation, executes the change, and waits
/// for the moves. Asking for the present layout follows a change that is in progress.
async fn run(target: &ClientOptions, request: ChangeLayoutRequest, how: &How) -> Result<Output, Diagnostic> {
    let mut client = target.connect().await?;
    // Without `execute`, this is a dry run. An empty request only reads the current layout.
    let mut r = client.change_layout(request).await.map_err(diagnose)?;
    if request == ChangeLayoutRequest::default() {
        return Ok(output(&r, false));
    }
    let is_change = (r.replicas, r.placement) != (r.replicas_before, r.placement_before);
    if is_change && !how.yes {
        confirm(&warning(&r))?;
        // The question has blocked this thread, so the old connection may have broken meanwhile.
        client = target.connect().await?;
    } else if let Some(warning) = zone_warning(&r) {
        print_stderr(format!("warning: {warning}"));
    }
    // Executing the present layout cancels an earlier change whose outcome was unknown.
    let executed = client.change_layout(ChangeLayoutRequest { execute: true, ..request }).await;
    match executed.map_err(diagnose) {
        Ok(executed) => r = executed,
        // Following a change needs no permission to administer the ring.
        Err(error) if !is_change && error.code == errors::PERMISSION_DENIED => {}
        Err(error) => return Err(error),
    }
    let mut result = if how.no_wait {
        Output { exit: Exit::Done, ..output(&r, r.executed) }
    } else {
        output(&follow(&client, &r).await?, r.executed)
    };
    result.json["tolerated_zone_failures"] = json!(r.tolerated_zone_failures);
    result.json["tolerated_zone_failures_before"] = json!(r.tolerated_zone_failures_before);
    Ok(result)
}

/// Says if the ring will survive the loss of fewer zones than now.
fn zone_warning(r: &ChangeLayoutResponse) -> Option<String> {
    let (before, after) = r.tolerated_zone_failures_before.zip(r.tolerated_zone_failures)?;
    let result = match after {
        _ if after >= before => return None,
        0 => "the loss of a single zone can stop some keys".to_owned(),
        _ => format!("it survives the loss of only {}", count_text(after, "zone")),
    };
    Some(format!(
        "The ring now survives the loss of any {}. After this change, {result}.",
        count_text(before, "zone")
    ))
}

/// What the operator has to confirm.
fn warning(r: &ChangeLayoutResponse) -> String {
    let mut sentences = Vec::new();
    if r.replicas != r.replicas_before {
        let tolerated = r.replicas.min(r.holders).saturating_sub(1) / 2;
        sentences.push(format!(
            "Each key will have {} instead of {}, and the ring will survive the loss of {}.",
            count_text(r.replicas, "replica"),
            r.replicas_before,
            if tolerated == 0 {
                "no node".to_owned()
            } else {
                format!("any {}", count_text(tolerated, "node"))
            }
        ));
    } else {
        sentences.push(format!("The placement will change to '{}'.", placement_name(r.placement())));
    }
    sentences.extend(zone_warning(r));
    if r.replicas_to_copy > 0 {
        let (replicas, size) = (count_text(r.replicas_to_copy, "replica"), size_phrase(r.bytes_to_copy));
        sentences.push(format!("The ring will copy {replicas} of partitions, about {size}."));
    }
    sentences.join(" ")
}

/// Whether all partitions have moved, and no member is `outdated`, that is, unaware of the change.
fn is_done(r: &ChangeLayoutResponse) -> bool {
    r.partitions_pending == 0 && r.outdated.is_empty()
}

fn progress(r: &ChangeLayoutResponse) -> String {
    let placed = format!(
        "{} of {} partitions are in place",
        r.partitions.saturating_sub(r.partitions_pending),
        r.partitions
    );
    if r.bytes_to_copy == 0 {
        placed
    } else {
        format!("{placed}; about {} left to copy", size_phrase(r.bytes_to_copy))
    }
}

/// Reports the progress until all partitions have moved, or none moves any more.
async fn follow(client: &Client, wanted: &ChangeLayoutResponse) -> Result<ChangeLayoutResponse, Diagnostic> {
    let (mut least, mut moved_at, mut reported_at) = ((u32::MAX, u32::MAX), Instant::now(), Instant::now());
    loop {
        let r = client.change_layout(ChangeLayoutRequest::default()).await.map_err(|error| {
            let mut error = diagnose(error);
            error.fix = "the ring continues with the change: run this command again to follow it".to_owned();
            error
        })?;
        if (r.replicas, r.placement) != (wanted.replicas, wanted.placement) {
            return Err(Diagnostic::new(
                errors::LAYOUT_REFUSED,
                "another change has replaced this one",
                format!("the ring now has {}", layout_text(&r)),
                "find out who has made it, and run this again if you still need it",
            ));
        }
        // `least` has the lowest values of both counts so far. Only a new low counts as progress.
        if r.replicas_to_copy < least.0 || r.partitions_pending < least.1 {
            (least, moved_at) =
                ((r.replicas_to_copy.min(least.0), r.partitions_pending.min(least.1)), Instant::now());
        }
        if is_done(&r) || moved_at.elapsed() >= STALL_TIME {
            return Ok(r);
        } else if reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            print_stderr(progress(&r));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn layout_text(r: &ChangeLayoutResponse) -> String {
    format!(
        "{} of each key, with the placement '{}'",
        count_text(r.replicas, "replica"),
        placement_name(r.placement())
    )
}

fn output(r: &ChangeLayoutResponse, has_changed: bool) -> Output {
    let placement = placement_name(r.placement());
    let json = json!({
        "executed": has_changed, "finished": is_done(r), "replicas": r.replicas, "placement": placement, "holders": r.holders,
        "partitions": r.partitions, "partitions_pending": r.partitions_pending, "replicas_to_copy": r.replicas_to_copy,
        "bytes_to_copy": r.bytes_to_copy, "outdated": nodes(&r.outdated), "without_room": nodes(&r.without_room),
    });
    let row = vec![r.replicas.to_string(), placement.to_owned(), r.partitions_pending.to_string()];
    let table = rows(&["REPLICAS", "PLACEMENT", "PENDING"], vec![row]);
    let mut notes = Vec::new();
    if r.holders < r.replicas {
        notes.push(format!("only {} can hold replicas: start more", count_text(r.holders, "node")));
    }
    if !r.without_room.is_empty() {
        notes.push(format!(
            "these nodes have no room for their replicas: {}; add nodes or memory",
            node_list(&r.without_room)
        ));
    }
    if !is_done(r) {
        notes.push("the ring continues by itself; 'kvnode status' shows what may hold it up".to_owned());
    }
    let exit = if is_done(r) { Exit::Done } else { Exit::Findings };
    Output {
        exit,
        notes,
        has_changed,
        ..Output::new(format!("{}\n{}", layout_text(r), progress(r)), json, table)
    }
}
