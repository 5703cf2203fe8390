//! `backup list`: shows the full backups of a destination, and the ranges of time that their chains can
//! restore.

use crate::backups::report::point_time_text;
use crate::backups::stored::{self, BackupChoice};
use crate::output::{Format, Output, columns, is_piped, rows, size_cell};
use config::backup::Location;
use destination::listing::{Listing, StoredBackup};
use destination::name::is_delta;
use destination::points::{ChainSummary, Points};
use errors::{Diagnostic, count_text};
use serde_json::json;
use std::path::Path;

pub(super) fn run(path: &Path, choice: &BackupChoice, format: Format) -> Result<Output, Diagnostic> {
    let location = stored::location(path)?.unwrap_or_else(|| Location::Directory(path.to_owned()));
    let storage = stored::open(&location)?;
    // The files of all rings are listed, and `choice` then selects among them.
    let listing = Listing::read(&*storage, None)?;
    let mut backups = listing.restorable(&*storage)?;
    let points = choice.ranges(&*storage, &listing, backups.clone())?;
    backups.retain(|backup| choice.admits(backup));
    let time = |backup: &StoredBackup| point_time_text(backup.time_s);
    let row = |b: &StoredBackup| vec![b.ring.to_string(), time(b), size_cell(b.bytes), b.name.clone()];
    let table = rows(&["RING", "TIME", "SIZE", "FILE"], backups.iter().map(row).collect());
    let entry = |b: &StoredBackup| {
        json!({
            "file": location.file(&b.name), "ring": b.ring.to_string(), "time": time(b), "bytes": b.bytes,
            "encrypted": b.name.ends_with(".age"), "forked": b.is_forked,
        })
    };
    let unfinished: Vec<&str> = listing.unfinished_files().map(|(name, _)| name).collect();
    let json = json!({ "backups": backups.iter().map(entry).collect::<Vec<_>>(), "unfinished": unfinished });
    let mut output =
        Output::new(if backups.is_empty() { String::new() } else { columns(&table) }, json, table);
    output.notes.extend(backups.is_empty().then(|| format!("no backup was found in {location}")));
    output.notes.extend(listing.unfinished_files().map(|(name, is_complete)| match is_complete {
        true => format!("{name} is not marked as verified; 'kvnode backup verify' checks it if you name it"),
        false => format!("{name} is being written, or was interrupted"),
    }));
    // Each run of a ring's backups that were saved during a fork gets one note.
    let forked = backups
        .chunk_by(|a, b| (a.ring, a.is_forked) == (b.ring, b.is_forked))
        .filter(|run| run[0].is_forked);
    output.notes.extend(forked.map(|run| {
        format!(
            "the backups from {} to {} are of two copies of the ring",
            run[0].name,
            run[run.len() - 1].name
        )
    }));
    add_ranges(&mut output, &points, choice, &location, format);
    Ok(output)
}

/// Adds the times that chains can restore. Scripts read each line of a pipe as a full backup, so the ranges
/// are notes there.
fn add_ranges(
    output: &mut Output,
    points: &Points,
    choice: &BackupChoice,
    location: &Location,
    format: Format,
) {
    let time = point_time_text;
    let chains = points.chains();
    let (mut table, mut entries) = (Vec::new(), Vec::new());
    for chain in &chains {
        let ChainSummary { ring, base, range_s, deltas, delta_bytes, missing, forked_from_s, .. } = chain;
        let (from, to) = range_s.map(|(from_s, to_s)| (time(from_s), time(to_s))).unzip();
        entries.push(json!({
            "ring": ring.to_string(), "from": from, "to": to, "base": range_s.map(|_| location.file(base)),
            "deltas": deltas, "delta_bytes": delta_bytes, "missing": missing, "forked_from": forked_from_s.map(time),
        }));
        if let Some((from, to)) = from.zip(to) {
            // With `-o table`, stdout has only one table.
            if is_piped() || format == Format::Table {
                let deltas = count_text(*deltas, "delta");
                output.notes.push(format!("{ring} can be restored from {from} to {to}: {base} and {deltas}"));
            } else {
                table.push(vec![ring.to_string(), from, to, deltas.to_string(), size_cell(*delta_bytes)]);
            }
        }
        output.warnings.extend(missing.as_ref().map(|missing| {
            let last = time(chain.last_time_s);
            format!(
                "{missing} is missing, so the later points of its chain, up to {last}, cannot be restored"
            )
        }));
        output.notes.extend(forked_from_s.map(|from_s| {
            let how = "-o json lists their deltas, and --at FILE selects one";
            format!("from {} on, the points after {base} are of two copies of the ring; {how}", time(from_s))
        }));
    }
    if !table.is_empty() {
        let table = rows(&["RING", "RESTORABLE FROM", "TO", "DELTAS", "SIZE"], table);
        output.plain.extend(format!("\n{}", columns(&table)).bytes());
    }
    if points.has_older() {
        output.notes.push("the ranges of older chains are left out; --at TIME shows them".to_owned());
    }
    let forked = points.all().iter().filter(|p| p.is_forked && is_delta(&p.name) && choice.admits(p));
    let forked =
        forked.map(|p| json!({ "name": p.name, "ring": p.ring.to_string(), "time": time(p.time_s) }));
    output.json["ranges"] = entries.into();
    output.json["ranges_complete"] = json!(!points.has_older());
    output.json["forked_deltas"] = forked.collect();
}
