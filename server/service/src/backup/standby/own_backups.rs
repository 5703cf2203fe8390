//! Keeps a site from following a source that is behind the site's own backups.
//!
//! A memory-only ring that was promoted has the same settings after a restart as before, so it would become a
//! standby of the lost site again. And a ring that was demoted must keep its data until its successor has
//! saved.

use super::source::{Newest, Source};
use crate::Api;
use config::backup::StandbySettings;
use destination::line::{Tenure, active_ms};
use destination::listing::Listing;
use errors::Diagnostic;
use errors::text::shell_word;

/// Fails unless `newest`, the source's last restore point, is later than what this site has served or saved.
/// `own` is this ring's tenure if it was demoted. It blocks the thread while it lists the destination.
pub(super) fn check(
    api: &Api,
    settings: &StandbySettings,
    (source, newest): (&Source, &Newest),
    own: Option<Tenure>,
) -> Result<(), Diagnostic> {
    let behind = |cause: String, fix: String| {
        let message = format!("the backups of {} in {} are outdated", newest.ring, settings.location);
        let fix = if own.is_some() {
            "wait until the other site is promoted, and has saved".to_owned()
        } else {
            fix
        };
        Diagnostic::new(errors::BACKUP_AMBIGUOUS, message, cause, fix)
    };
    let mut lines = newest.lines.clone();
    if let Some(own) = own {
        lines = lines.with(own);
        // The source still has this ring's own backups, or those of an earlier tenure of its line.
        if newest.ring == own.ring || newest.tenure < own && lines.related(own.ring).contains(&newest.ring) {
            return Err(behind("this ring has served since".to_owned(), String::new()));
        }
    }
    // Only a destination other than the source can have newer backups.
    let Some(backup) =
        api.info.settings.backup.as_ref().filter(|backup| backup.location != settings.location)
    else {
        return Ok(());
    };
    let storage = destination::open(&backup.location, &config::environment()?)?;
    let listing = Listing::read(&*storage, None)?;
    let (saved, lines) = (listing.restorable(&*storage)?, lines.merged(&listing.lines()));
    let related = lines.related(newest.ring);
    // This is the last backup of each ring in this site's destination.
    let of_rings = saved.chunk_by(|a, b| a.ring == b.ring).filter_map(<[_]>::last);
    // Rings of one line are ordered by their tenures, which they mark in the destination
    // (`destination::line`). Others, such as those of release 0.9, can be ordered only by when they last
    // served. That guess is not made if the user has named the source's ring (`settings.ring`).
    let newer =
        of_rings.filter(|last| last.ring != newest.ring).find(|last| match related.contains(&last.ring) {
            true => lines.tenure_of(last) > newest.tenure,
            false => settings.ring.is_none() && active_ms(&*storage, last) > source.active_ms(newest),
        });
    let Some(newer) = newer else { return Ok(()) };
    let fix = format!(
        "run 'kvnode restore {}'; to give up that data and follow the source, use an empty --backup-to",
        shell_word(backup.location.to_string())
    );
    Err(behind(format!("{} has newer ones, of {}", backup.location, newer.ring), fix))
}

/// Adds to the error of a source without backups that this site has some of its own. It blocks the thread
/// too.
pub(super) fn mention(api: &Api, mut error: Diagnostic) -> Diagnostic {
    let Some(backup) = &api.info.settings.backup else { return error };
    let has_backups = || -> Result<bool, Diagnostic> {
        let storage = destination::open(&backup.location, &config::environment()?)?;
        Ok(!Listing::read(&*storage, None)?.restorable(&*storage)?.is_empty())
    };
    if error.code != errors::BACKUP_AMBIGUOUS && has_backups().unwrap_or(false) {
        let own = backup.location.to_string();
        error.fix = format!(
            "this site has backups, so if it was the last to serve, run 'kvnode restore {}'; otherwise {}",
            shell_word(&own),
            error.fix
        );
    }
    error
}
