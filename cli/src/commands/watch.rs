//! `watch`: the changes to plain keys, to a collection or to many collections.
//!
//! There are three kinds of watch. `follow_collection` prints the revisions of one collection. `every_change`
//! prints each change of plain keys or of many collections, which needs a history. Without one, `follow_keys`
//! prints the newest state of each plain key that has changed.

mod every_change;
mod printer;

use crate::client_error::diagnose;
use crate::input::usage;
use crate::keys::filter::FilterFlags;
use crate::keys::selection::Selection;
use crate::options::ClientOptions;
use crate::output::{Format, print_stderr};
use clap::{ArgGroup, Args};
use client::{Client, Error, Filter, Listed, Span, Start};
use errors::{Diagnostic, Exit};
use every_change::{EveryChange, parse_share};
use printer::{Printer, decode_position, keys_json, warn_of_reach};
use proto::watch_token::is_of_every_change;
use std::time::Duration;

/// The pause before a watch tries again to reach a node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The errors that end a watch because its ring has not served it for a whole timeout.
const UNANSWERED: [&errors::Code; 2] = [errors::NO_QUORUM, errors::NO_RESPONSE];
const SHORT_OF_MEMORY: [&errors::Code; 2] =
    [errors::REQUEST_MEMORY_EXHAUSTED, errors::RESPONSE_MEMORY_EXHAUSTED];

/// Stream the changes to plain keys or to collections.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("history").args(["every_change", "collections"]).conflicts_with("collection")))]
#[command(after_help = "It prints each change once: in a collection, and wherever 'kvnode keep-history'\n\
    keeps a history, which --every-change and --collections require. With a\n\
    history, each line of -o json has the position after its events.\n\
    Of other plain keys, it prints the newest state after each change, and may skip\n\
    or repeat one.\n\
    With --where, a key that does not match any more is printed as deleted.\n\
    It fails over between the endpoints, and exits with 4 if it has missed changes.\n\n\
    Examples:\n  kvnode watch cfg/ --initial\n  kvnode watch job/ --where 'state == \"failed\"'\n  \
    kvnode watch mail/ --collection jobs --from 17 -o json\n  kvnode watch doc/ --every-change --initial -o json\n  \
    kvnode watch --collections tenant/ --share 2/8")]
pub(crate) struct Watch {
    /// Only keys with this prefix, or with --collections only such collections
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Print every change of the plain keys exactly once, and fail if they have no history
    #[arg(long)]
    every_change: bool,
    /// Print whole transactions, in an order in which they could have run. Each line of -o json says whether
    /// a copy is_consistent after it
    #[arg(long, requires = "every_change", conflicts_with_all = ["share", "collections"])]
    whole_transactions: bool,
    /// Print only the newest state of each plain key, even if it has a history
    #[arg(long, conflicts_with_all = ["history", "collection"])]
    latest: bool,
    /// Print every change of all collections whose names have the prefix
    #[arg(long)]
    collections: bool,
    /// Follow only a part of the partitions, such as 2/8 for the second of eight consumers
    #[arg(long, value_name = "N/M", requires = "history", value_parser = parse_share)]
    share: Option<(u32, u32)>,
    #[command(flatten)]
    filter: FilterFlags,
    /// Print the current values first
    #[arg(long, conflicts_with_all = ["from", "position"])]
    initial: bool,
    /// Start at this revision of the collection instead of now
    #[arg(long, value_name = "N", requires = "collection")]
    from: Option<u64>,
    /// Resume at a position that -o json has printed. To change the number of shares, repeat it for each
    /// former share
    #[arg(long, value_name = "TOKEN", conflicts_with = "collection")]
    position: Vec<String>,
    /// Exit after this many revisions of the collection
    #[arg(long, value_name = "N", requires = "collection")]
    revisions: Option<u64>,
    /// Exit after this many keys. With --position and -o json, it exits only after the next position, from
    /// which you can resume
    #[arg(long, value_name = "N")]
    events: Option<u64>,
}

fn has_any_code(error: &Error, codes: &[&errors::Code]) -> bool {
    error.detail().is_some_and(|detail| codes.iter().any(|entry| entry.code == detail.code))
}

/// Returns after a pause if a watch can go on after this error. `resume` says how to continue one that
/// cannot.
async fn recover(error: Error, resume: &str) -> Result<(), Diagnostic> {
    if has_any_code(&error, &UNANSWERED) {
        let reason = if has_any_code(&error, &[errors::NO_QUORUM]) { "no quorum: " } else { "" };
        let message = format!("{reason}the watch has ended, because no node serves it");
        let fix = format!("check 'kvnode status', then {resume}");
        return Err(Diagnostic { message, fix, ..diagnose(error) });
    } else if !matches!(error, Error::Unavailable(_) | Error::CannotConnect { .. })
        && !has_any_code(&error, &SHORT_OF_MEMORY)
    {
        return Err(diagnose(error));
    }
    print_stderr(format!("no node serves the watch; retrying: {error}"));
    tokio::time::sleep(RETRY_PAUSE).await;
    Ok(())
}

impl Watch {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        let (filter, kv) = (self.filter.filter(format)?, target.connect().await?);
        match &self.collection {
            Some(name) => self.follow_collection(&kv, name, filter, format).await?,
            None => self.follow_prefix(&kv, filter, format).await?,
        }
        Ok(Exit::Done)
    }

    /// Follows a history if one is required or covers the prefix, and otherwise the newest states.
    async fn follow_prefix(
        &self,
        kv: &Client,
        filter: Option<Filter>,
        format: Format,
    ) -> Result<(), Diagnostic> {
        let every_change = self.every_change(kv, filter.clone());
        let positions: Vec<Vec<u8>> =
            self.position.iter().map(|token| decode_position(token)).collect::<Result<_, _>>()?;
        // A resumed watch keeps the kind that has printed its position, so it never falls back to the other.
        let is_resumed = !positions.is_empty();
        let may_use_history = !self.latest && positions.iter().all(|position| is_of_every_change(position));
        if every_change.is_requested || may_use_history {
            match every_change.start(positions).await {
                Ok(watch) => return every_change.follow(watch, format).await,
                Err(error) if every_change.is_requested || is_resumed => return Err(diagnose(error)),
                Err(error) if has_any_code(&error, &[errors::NO_HISTORY]) => {}
                // Either the refusal concerns only histories, or `follow_keys` gets it too and reports it.
                Err(Error::Rejected(_)) => {}
                Err(error) => return Err(diagnose(error)),
            }
        }
        self.follow_keys(kv, filter, format).await
    }

    fn every_change(&self, kv: &Client, filter: Option<Filter>) -> EveryChange {
        let (share, shares) = self.share.unwrap_or((1, 1));
        let options = kv.watch_changes(&self.prefix).share(share, shares);
        EveryChange {
            options: filter.into_iter().fold(options, client::WatchChanges::filter),
            is_of_collections: self.collections,
            is_requested: self.every_change || self.collections,
            is_initial: self.initial,
            is_whole: self.whole_transactions,
            events_max: self.events,
        }
    }

    async fn follow_collection(
        &self,
        kv: &Client,
        name: &str,
        filter: Option<Filter>,
        format: Format,
    ) -> Result<(), Diagnostic> {
        let (collection, span) = (kv.collection(name), Span::prefix(&self.prefix));
        let watch = match &filter {
            Some(filter) => collection.watch_matching(span, self.from, filter.clone()).await,
            None => collection.watch(span, self.from).await,
        };
        let mut watch = watch.map_err(diagnose)?;
        print_stderr(format!("watching from revision {} on", watch.position()));
        let mut printer = Printer::new(format, self.events, "REVISION")?;
        if self.initial {
            let (revision, filter) = (watch.position() - 1, filter.as_ref());
            let selection =
                Selection { filter, has_values: true, revision, ..Selection::of(Some(name), &self.prefix) };
            let mut pages = selection.pages(kv, None);
            while let Some(page) = pages.next().await.map_err(diagnose)?.filter(|_| printer.events_left > 0) {
                let items = page
                    .iter()
                    .filter_map(|listed| if let Listed::Item(item) = listed { Some(item) } else { None });
                printer.print_items(revision, &items.collect::<Vec<_>>())?;
            }
        }
        let mut left = self.revisions.unwrap_or(u64::MAX);
        while left > 0 && printer.events_left > 0 {
            match watch.next().await {
                Ok(next) => {
                    printer.print_items(
                        next.revision,
                        &next.events.iter().map(|event| &event.item).collect::<Vec<_>>(),
                    )?;
                    left -= 1;
                }
                Err(e) => recover(e, &format!("resume with --from {}", watch.position())).await?,
            }
        }
        Ok(())
    }

    fn start(&self) -> Result<Start, Diagnostic> {
        match &self.position[..] {
            [] => Ok(if self.initial { Start::WithValues } else { Start::Now }),
            [token] => Ok(Start::Position(decode_position(token)?)),
            _ => {
                let cause = "only the positions of --every-change and --collections can be merged";
                Err(usage("the watch has several positions", cause, "pass the last one"))
            }
        }
    }

    async fn follow_keys(
        &self,
        kv: &Client,
        filter: Option<Filter>,
        format: Format,
    ) -> Result<(), Diagnostic> {
        let mut watch = kv.watch_keys(&self.prefix, filter, self.start()?).await.map_err(diagnose)?;
        print_stderr("watching plain keys");
        let mut printer = Printer::new(format, self.events, "VERSION")?;
        // `--events 0` prints only the position. Otherwise the first line has events, as scripts expect.
        if self.events == Some(0) && !self.initial {
            printer.print(&[], || {
                keys_json(&[], false, Some(watch.position()), watch.partitions_unreachable())
            })?;
        }
        // The position also moves with writes to keys that are not watched. After the first time, it is
        // printed only if events have been printed since the last one.
        let (mut unreachable, mut needs_position) = (0, true);
        // Without a position after the last event, the next run of a script would repeat that event.
        let mut owes_position = false;
        while printer.events_left > 0 || owes_position && printer.has_reader {
            let changes = match watch.next().await {
                Ok(changes) => changes,
                Err(e) => {
                    recover(e, "start again with --initial").await?;
                    continue;
                }
            };
            needs_position |= !changes.events.is_empty();
            let position =
                (changes.has_new_position && core::mem::take(&mut needs_position)).then(|| watch.position());
            // Only a script that resumes from printed positions is owed one. The watch does not wait for it
            // while initial values are being listed or partitions are unreachable.
            owes_position = format == Format::Json
                && !self.position.is_empty()
                && needs_position
                && !changes.is_listing
                && changes.partitions_unreachable == 0;
            // A new number of unreachable partitions is printed even without events.
            let has_reach_changed = warn_of_reach(&mut unreachable, changes.partitions_unreachable);
            if !changes.events.is_empty() || position.is_some() || has_reach_changed {
                printer.print_keys(&changes, position)?;
            }
        }
        Ok(())
    }
}
