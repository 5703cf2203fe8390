//! `backup list`.

use crate::backups::report::time_text;
use crate::backups::stored::{self, BackupChoice};
use crate::output::{Output, columns, rows, size_cell};
use config::backup::Location;
use destination::listing::{Listing, StoredBackup};
use errors::Diagnostic;
use serde_json::json;
use std::path::Path;

pub(super) fn run(path: &Path, choice: &BackupChoice) -> Result<Output, Diagnostic> {
    let location = stored::location(path)?.unwrap_or_else(|| Location::Directory(path.to_owned()));
    let storage = stored::open(&location)?;
    let listing = Listing::read(&*storage, None)?;
    let mut backups = listing.restorable(&*storage)?;
    backups.retain(|backup| choice.admits(backup));
    let time = |backup: &StoredBackup| time_text(backup.time_s * 1000);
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
    Ok(output)
}
