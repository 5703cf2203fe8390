//! The flags of stale reads, and how a command reports the age of what it has read.

use crate::output::Output;
use clap::Args;
use client::{Description, Entry, Error, Keys, Stale};
use errors::{Diagnostic, duration_text};
use proto::stale::{AGE_METADATA, STALE_METADATA};
use proto::v1::Staleness;
use serde_json::Value as Json;
use std::time::Duration;

/// Turns a command's reads into stale reads.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(super) struct StaleFlags {
    /// Read from any reachable replica, even without a quorum
    #[arg(long)]
    stale: bool,
    /// Like --stale, but fail if the data may be older than this
    #[arg(long, value_name = "TIME", value_parser = crate::options::duration)]
    pub(super) max_age: Option<Duration>,
}

impl StaleFlags {
    /// Whether a stale read was asked for.
    pub(super) fn is_set(self) -> bool {
        self.stale || self.max_age.is_some()
    }

    /// Reads a key as the flags say. Only a stale read has an age.
    pub(super) async fn get(self, keys: &Keys, key: &str) -> Result<Stale<Option<Entry>>, Error> {
        if self.is_set() {
            keys.get_stale(key, self.max_age).await
        } else {
            Ok(Stale { value: keys.get(key).await?, age: None })
        }
    }

    /// Reads a key with its TTL as the flags say.
    pub(super) async fn describe(self, keys: &Keys, key: &str) -> Result<Stale<Option<Description>>, Error> {
        if self.is_set() {
            keys.describe_stale(key, self.max_age).await
        } else {
            Ok(Stale { value: keys.describe(key).await?, age: None })
        }
    }

    /// Adds the age to the result of a stale read. If its JSON is a list, each element gets it.
    pub(super) fn annotate(self, mut output: Output, age: Option<Duration>) -> Output {
        if self.is_set() {
            output.notes.push(note(age));
            let json = &mut output.json;
            let results =
                if let Json::Array(all) = json { all.as_mut_slice() } else { core::slice::from_mut(json) };
            for object in results.iter_mut().filter_map(Json::as_object_mut) {
                object.insert(STALE_METADATA.to_owned(), true.into());
                object.insert(AGE_METADATA.to_owned(), Staleness::of(age).age_milliseconds.into());
            }
        }
        output
    }

    /// Adds the age to the error for something that a stale read has not found.
    pub(super) fn annotate_error(self, mut report: Diagnostic, age: Option<Duration>) -> Diagnostic {
        if !self.is_set() {
            return report;
        }
        report.cause = format!("{} ({})", report.cause, note(age));
        let report = report.with(STALE_METADATA, true);
        Staleness::of(age).age_milliseconds.into_iter().fold(report, |r, ms| r.with(AGE_METADATA, ms))
    }
}

fn note(age: Option<Duration>) -> String {
    match age {
        Some(age) => format!("stale read: at most {} old", duration_text(age)),
        None => "stale read: the age is unknown".to_owned(),
    }
}
