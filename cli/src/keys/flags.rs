//! The flags that `ls` and `find` share.

use super::listing;
use super::selection::Selection;
use crate::input::usage;
use crate::options::ClientOptions;
use crate::output::{Format, print};
use crate::partial;
use crate::stale::StaleFlags;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use errors::{Diagnostic, Exit};

/// The options of a scan.
#[derive(Debug, Args)]
pub(crate) struct ScanFlags {
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) collection: Option<String>,
    /// Also print the values
    #[arg(long)]
    values: bool,
    /// Read the collection at this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u64,
    /// Show the plain keys as they were at one instant. A collection is always read in this way
    #[arg(long)]
    snapshot: bool,
    /// List in descending order
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Leave out the plain keys of partitions that have no quorum, name those
    /// partitions, and exit with 8
    #[arg(long)]
    partial: bool,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Start after this key or folder, which is the last one of the previous page
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// End before this key or folder
    #[arg(long, value_name = "KEY")]
    before: Option<String>,
    /// Print one folder for all keys that are the same up to this text after the prefix
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    delimiter: Option<String>,
    /// Print only the number of keys and folders
    #[arg(long)]
    count: bool,
    #[command(flatten)]
    stale: StaleFlags,
}

impl ScanFlags {
    /// The first flag that is set and selects or reads keys, so that it cannot apply to a list of
    /// collections.
    pub(crate) fn first_for_keys(&self) -> Option<&'static str> {
        let flags = [
            (self.stale.is_set(), "a stale read"),
            (self.snapshot, "a snapshot"),
            (self.partial, "--partial"),
            (self.after.is_some(), "--after"),
            (self.before.is_some(), "--before"),
            (self.delimiter.is_some(), "--delimiter"),
            (self.count, "--count"),
        ];
        flags.into_iter().find_map(|(is_set, name)| is_set.then_some(name))
    }

    /// Refuses the combinations that have no meaning, in the terms of the flags.
    fn check(&self) -> Result<(), Diagnostic> {
        let is_plain = self.collection.is_none();
        let (message, cause, fix) = if is_plain && self.revision > 0 {
            (
                "plain keys cannot be read at a revision",
                "only a collection keeps a history",
                "add --collection NAME, or omit --revision",
            )
        } else if self.snapshot && (self.stale.is_set() || self.partial) {
            let cause = "it shows all partitions at one instant, at the nodes that have taken it";
            ("a snapshot cannot be stale or partial", cause, "omit --snapshot, or the other flag")
        } else if self.partial && !is_plain {
            let cause = "it lies in one partition, so either all its keys can be read, or none";
            ("a collection cannot be read in part", cause, "use --stale while that partition has no quorum")
        } else if self.count && (self.values || self.limit.is_some()) {
            (
                "a count has neither values nor a limit",
                "it prints only the number of all selected keys",
                "omit --count, or the other flag",
            )
        } else {
            return Ok(());
        };
        Err(usage(message, cause, fix))
    }

    /// Prints or counts the keys of a selection, with these options.
    pub(crate) async fn run(
        &self,
        keys: Selection<'_>,
        target: &ClientOptions,
        format: Format,
    ) -> Result<Exit, Diagnostic> {
        self.check()?;
        let selection = Selection {
            collection: self.collection.as_deref(),
            after: self.after.as_deref().unwrap_or_default(),
            before: self.before.as_deref().unwrap_or_default(),
            delimiter: self.delimiter.as_deref().unwrap_or_default(),
            has_values: self.values,
            revision: self.revision,
            wants_snapshot: self.snapshot,
            limit: self.limit,
            is_reversed: self.reverse,
            is_partial: self.partial,
            stale: self.stale,
            ..keys
        };
        let kv = target.connect().await?;
        let printed = match self.count {
            true => listing::count(&kv, selection).await.and_then(|output| print(&output, format)),
            false => listing::print(&kv, selection, format).await,
        };
        let may_be_partial =
            !(self.partial || self.snapshot || self.stale.is_set() || self.collection.is_some());
        printed.map_err(|report| if may_be_partial { partial::suggest(report) } else { report })
    }
}
