//! Finds the backup that a command means in a destination, which is a bucket or a directory.
//!
//! A *point* here is an instant that can be restored: a full backup, or a delta with the files before it.
//! Unless the user names a file, the newest point that `--at` and `--ring` admit is selected. If that choice
//! is in doubt, because of several rings, a fork or a wrong clock, the command fails instead of guessing.

use super::report::point_time_text;
use crate::input::usage;
use backup::FileError;
use clap::Args;
use config::backup::Location;
use destination::line::{Lines, active_ms};
use destination::listing::{Listing, StoredBackup};
use destination::name::is_delta;
use destination::points::{Points, Reach, StoredChainLink};
use destination::storage::Storage;
use errors::Diagnostic;
use ring::RingId;
use std::path::Path;

/// An error names the most recent rings, up to this many.
const RINGS_SHOWN: usize = 10;

// The flags that select among the backups of a destination.
#[derive(Debug, Default, Args)]
pub(crate) struct BackupChoice {
    /// With a directory or bucket: use the last point up to this time, such as 2026-12-26T03:00Z, or 10m
    /// for ten minutes ago. The name of a file there selects exactly its point
    #[arg(long, value_name = "TIME", value_parser = parse_at)]
    at: Option<At>,
    /// With a directory or bucket: consider only the backups of this ring
    #[arg(long, value_name = "ID", value_parser = parse_ring)]
    ring: Option<RingId>,
}

#[derive(Clone, Debug)]
enum At {
    Time {
        unix_ms: u64,
    },
    /// This tells points apart when their times cannot, as during a fork.
    File(String),
}

fn parse_at(text: &str) -> Result<At, String> {
    let name = text.rsplit('/').next().unwrap_or(text);
    if is_delta(name) || is_full_backup(name) {
        return Ok(At::File(name.to_owned()));
    }
    parse_time(text).map(|unix_ms| At::Time { unix_ms })
}

fn is_full_backup(name: &str) -> bool {
    name.trim_end_matches(".age").ends_with(".backup")
}

/// A time without an offset is refused, because a wrong guess would restore the wrong hour.
fn parse_time(text: &str) -> Result<u64, String> {
    if let Ok(time) = text.trim().parse::<jiff::Timestamp>() {
        return Ok(u64::try_from(time.as_millisecond()).unwrap_or(0));
    }
    let age = config::duration(text.trim().trim_end_matches("ago")).map_err(|_| {
        "pass a time with its zone, such as 2026-12-26T03:00Z or 2026-12-26T04:00+01:00, or an age such as 2h"
    })?;
    if age.is_zero() {
        // An age of zero admits every point, even a full backup from the current second.
        return Ok(u64::MAX);
    }
    let now_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0);
    Ok(now_ms.saturating_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
}

fn parse_ring(text: &str) -> Result<RingId, &'static str> {
    let id = u64::from_str_radix(text.strip_prefix("r-").unwrap_or(text), 16);
    id.map(RingId).map_err(|_| "pass an id that 'kvnode backup list' shows, such as r-3f9a6c01d27be845")
}

/// The bucket or directory that an argument names. `None` if it names a local file, or standard input.
pub(crate) fn location(path: &Path) -> Result<Option<Location>, Diagnostic> {
    if path == Path::new("-") {
        return Ok(None);
    } else if path.exists() {
        return Ok(path.is_dir().then(|| Location::Directory(path.to_owned())));
    }
    let parsed = Location::parse(&path.to_string_lossy());
    let parsed = parsed
        .map_err(|cause| usage("the destination is not valid", cause, "pass the nodes' --backup-to"))?;
    Ok(matches!(parsed, Location::S3 { .. }).then_some(parsed))
}

pub(crate) fn open(location: &Location) -> Result<Box<dyn Storage>, Diagnostic> {
    destination::open(location, &config::environment()?)
}

/// Splits the URL of one backup into its destination and its name.
fn split_object(location: &Location) -> Option<(Location, String)> {
    let Location::S3 { bucket, prefix } = location else { return None };
    let key = prefix.trim_end_matches('/');
    let (prefix, name) = key.split_at(key.rfind('/').map_or(0, |slash| slash + 1));
    let parent = Location::S3 { bucket: bucket.clone(), prefix: prefix.to_owned() };
    is_full_backup(name).then(|| (parent, name.to_owned()))
}

/// A point in a destination.
pub(crate) struct Found {
    pub(super) storage: Box<dyn Storage>,
    /// A full backup, and the deltas after it up to that point.
    pub(super) links: Vec<StoredChainLink>,
    /// The points of its ring, up to and including this one. It is empty if the user named the file, and not
    /// just its destination.
    pub(super) history: Vec<StoredBackup>,
}

/// The files of the point that ends with the file of this name, if there is one.
fn named_links(storage: &dyn Storage, name: &str) -> Result<Option<Vec<StoredChainLink>>, Diagnostic> {
    if let Some(points) = Points::of_delta(storage, name)? {
        return Ok(points.links(name));
    }
    let full_backup =
        |bytes| vec![StoredChainLink { name: name.to_owned(), time_s: None, bytes: Some(bytes) }];
    Ok(storage.list(name)?.remove(name).map(full_backup))
}

/// The value of `--at` that selects a point: its time if that does, and otherwise its name.
pub(super) fn at_text(point: &StoredBackup, all: &[StoredBackup], location: &Location) -> String {
    // This tries the selection with the end of the point's second. It names the ring, so the rings' lines and
    // the times at which they last served (`|_| 0`) do not matter.
    let unix_ms = point.time_s.saturating_add(1).saturating_mul(1000);
    let by_time = BackupChoice { at: Some(At::Time { unix_ms }), ring: Some(point.ring) };
    let is_selected = by_time
        .select(&by_time.heads(all, &Lines::default(), |_| 0), all, location)
        .is_ok_and(|selected| selected == point);
    if is_selected { point_time_text(point.time_s) } else { point.name.clone() }
}

/// Refuses a path that names a delta. It checks only the name, because the file may be encrypted or in a
/// bucket.
fn refuse_delta(path: &Path) -> Result<(), Diagnostic> {
    let text = path.to_string_lossy();
    let (destination, name) = text.rsplit_once('/').unwrap_or((".", &text));
    if !is_delta(name) {
        return Ok(());
    }
    let mut refusal = FileError::Delta.diagnose(&text);
    refusal.fix += &format!("; for this very point, pass {destination} --at {name}");
    Err(refusal)
}

/// If no backup was found, names a complete file that is not marked as verified. A replicated bucket that
/// only release 0.6 has written has nothing but such files.
fn with_unconfirmed(mut report: Diagnostic, listing: &Listing, location: &Location) -> Diagnostic {
    let complete = listing.unfinished_files().rfind(|(_, is_complete)| *is_complete);
    if let Some((name, _)) = complete.filter(|_| report.code == errors::BACKUP_NOT_FOUND) {
        report.fix += &format!(
            "; an upload that is not marked as verified can still be named, such as {}",
            location.file(name)
        );
    }
    report
}

impl BackupChoice {
    pub(crate) fn is_empty(&self) -> bool {
        self.at.is_none() && self.ring.is_none()
    }

    pub(crate) fn admits(&self, backup: &StoredBackup) -> bool {
        self.ring.is_none_or(|ring| ring == backup.ring)
            && self.at_ms().is_none_or(|at_ms| backup.is_up_to(at_ms))
    }

    fn at_ms(&self) -> Option<u64> {
        if let Some(At::Time { unix_ms }) = self.at { Some(unix_ms) } else { None }
    }

    /// The points of a destination as `backup list` shows them. `backups` are its full backups.
    pub(crate) fn ranges(
        &self,
        storage: &dyn Storage,
        listing: &Listing,
        backups: Vec<StoredBackup>,
    ) -> Result<Points, Diagnostic> {
        if let Some(At::File(name)) = &self.at {
            return Err(usage(
                "a listing ends at a time",
                format!("--at names the file {name}"),
                "pass a time",
            ));
        }
        Points::read(storage, listing, backups, self.ring, self.at_ms(), Reach::Ranges)
    }

    /// Finds the point that `path` and the flags select: a file that either of them names, or else the newest
    /// admitted point. Returns `None` if `path` is a local file.
    pub(crate) fn find(&self, path: &Path) -> Result<Option<Found>, Diagnostic> {
        refuse_delta(path)?;
        let Some(location) = location(path)? else { return self.refuse_for_file(path).map(|()| None) };
        if let Some((parent, name)) = split_object(&location) {
            let storage = open(&parent)?;
            if let Some(links) = named_links(&*storage, &name)? {
                return self
                    .refuse_for_file(path)
                    .map(|()| Some(Found { storage, links, history: Vec::new() }));
            }
        }
        let storage = open(&location)?;
        if let Some(At::File(name)) = &self.at {
            let links = named_links(&*storage, name)?.ok_or_else(|| {
                let fix = "'kvnode backup list DESTINATION' shows the backups";
                let message = format!("no backup was found in {location}");
                Diagnostic::new(errors::BACKUP_NOT_FOUND, message, format!("it has no file {name}"), fix)
            })?;
            return Ok(Some(Found { storage, links, history: Vec::new() }));
        }
        let (points, listing) = Points::for_restore(&*storage, self.ring, self.at_ms())?;
        let lines = listing.lines();
        let heads = self.heads(points.all(), &lines, |point| active_ms(&*storage, point));
        let chosen = self
            .select(&heads, points.all(), &location)
            .map_err(|report| with_unconfirmed(report, &listing, &location))?;
        if self.is_empty()
            // The ring `later.predecessor` has served the data after `chosen`, and has no backups here.
            && let Some(later) = lines.continued_elsewhere(chosen, points.all())
        {
            return Err(Diagnostic::new(
                errors::BACKUP_AMBIGUOUS,
                format!("the backups in {location} are outdated"),
                format!(
                    "{} has served since, and {} has saved nothing after it",
                    later.predecessor, later.ring
                ),
                format!(
                    "pass the destination of {}; for the older data here, add --ring {}",
                    later.predecessor, chosen.ring
                ),
            ));
        }
        let of_ring = points.all().iter().filter(|backup| backup.ring == chosen.ring);
        let history = of_ring.take_while(|backup| *backup != chosen).chain([chosen]).cloned().collect();
        Ok(Some(Found { storage, links: points.links_of(chosen), history }))
    }

    fn refuse_for_file(&self, path: &Path) -> Result<(), Diagnostic> {
        if self.is_empty() {
            return Ok(());
        }
        let cause = format!("{} is neither a directory nor a path in a bucket", path.display());
        Err(usage(
            "--at and --ring need a destination",
            cause,
            "pass the nodes' --backup-to, or omit these flags",
        ))
    }

    /// The last admitted point of each ring that no later ring of its line has replaced. `active_ms` gives
    /// the last time at which a point's ring is known to have served.
    fn heads<'a>(
        &self,
        all: &'a [StoredBackup],
        lines: &Lines,
        active_ms: impl Fn(&StoredBackup) -> u64,
    ) -> Vec<&'a StoredBackup> {
        lines.heads(all.iter().filter(|backup| self.admits(backup)), active_ms)
    }

    /// The one point among `last`, which is the result of `heads`. Fails if there is none, or a doubt.
    fn select<'a>(
        &self,
        last: &[&'a StoredBackup],
        all: &'a [StoredBackup],
        location: &Location,
    ) -> Result<&'a StoredBackup, Diagnostic> {
        match last[..] {
            [only] if only.is_forked => Err(Diagnostic::new(
                errors::BACKUP_AMBIGUOUS,
                format!("two copies of the ring {} have saved to {location}", only.ring),
                format!("{} may be of either, as after a start from a disk snapshot", only.name),
                "name one file of 'kvnode backup list', a delta with --at FILE; 'kvnode restore FILE --rehearse --keep-running' shows its data",
            )),
            [only] => self.check_clocks(only, all).map(|()| only),
            [] => Err(self.not_found(all, location)),
            _ => {
                let describe = |b: &&StoredBackup| {
                    format!(
                        "{} up to {} ({})",
                        b.ring,
                        point_time_text(b.time_s),
                        errors::rounded_size_text(b.bytes)
                    )
                };
                Err(Diagnostic::new(
                    errors::BACKUP_AMBIGUOUS,
                    format!("{location} has backups of {} rings", last.len()),
                    last.iter().take(RINGS_SHOWN).map(describe).collect::<Vec<_>>().join(", "),
                    "select one with --ring ID",
                ))
            }
        }
    }

    /// A backup from a clock that was behind may already hold the mistake that `--at` is meant to undo.
    fn check_clocks(&self, chosen: &StoredBackup, all: &[StoredBackup]) -> Result<(), Diagnostic> {
        let mut earlier =
            all.iter().filter(|backup| backup.ring == chosen.ring).take_while(|backup| *backup != chosen);
        // Whole seconds are compared, so that a base from the same second as `--at` is no sign of a wrong
        // clock.
        let is_later =
            |backup: &&StoredBackup| self.at_ms().is_some_and(|at_ms| backup.time_s > at_ms / 1000);
        let Some(other) = earlier.find(is_later) else { return Ok(()) };
        Err(Diagnostic::new(
            errors::BACKUP_AMBIGUOUS,
            "--at cannot select a backup, because a node's clock was wrong",
            format!("{} was taken after {}, but has an earlier time", chosen.name, other.name),
            "name one file instead, a delta with --at FILE; 'kvnode backup list' shows them in their true order",
        ))
    }

    fn not_found(&self, all: &[StoredBackup], location: &Location) -> Diagnostic {
        let of_ring = all.iter().filter(|backup| self.ring.is_none_or(|ring| ring == backup.ring));
        let cause = match of_ring.map(|backup| backup.time_s).min() {
            Some(time_s) => format!("the oldest one is from {}", point_time_text(time_s)),
            None if all.is_empty() => "it holds no backup of a whole ring".to_owned(),
            None => "it holds only backups of other rings".to_owned(),
        };
        let fix =
            "name a file, or the nodes' --backup-to; 'kvnode backup list DESTINATION' shows the backups";
        // Scripts that name a directory instead of a file have always got this code.
        let is_plain_directory = all.is_empty() && matches!(location, Location::Directory(_));
        let code = if is_plain_directory { errors::FILE_UNREADABLE } else { errors::BACKUP_NOT_FOUND };
        Diagnostic::new(code, format!("no backup was found in {location}"), cause, fix)
    }
}
