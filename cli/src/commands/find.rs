//! `find`: the documents for which an expression holds.

use crate::input::usage;
use crate::keys::filter::FilterFlags;
use crate::keys::listing;
use crate::keys::selection::Selection;
use crate::options::ClientOptions;
use crate::output::{Format, print};
use clap::Args;
use errors::{Diagnostic, Exit};

/// Find documents by their fields.
#[derive(Debug, Args)]
#[command(after_help = "A document is a JSON object, also one that is stored as text or bytes.\n\
    Join comparisons with 'and', 'or', 'not' and parentheses:\n  \
    FIELD == VALUE, and likewise !=, <, <=, > and >=\n  \
    VALUE in FIELD, or FIELD contains VALUE, for a list, a string or an object\n  \
    FIELD matches `REGEX`\n  \
    FIELD is empty\n\
    A value is a number, true, false, null, $NAME, or text in double quotes.\n\
    A field is written as spec.ports[0] or labels[\"app.kubernetes.io/name\"].\n\n\
    Examples:\n  kvnode find user/ --where 'city == \"Oslo\" and age >= 30'\n  \
    kvnode find user/ --where 'name == $name' --bind \"name=$1\" --values\n  \
    kvnode find /apps/ --where 'spec.replicas > 3' --collection etcd --explain")]
pub(crate) struct Find {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    filter: FilterFlags,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Also print the values
    #[arg(long)]
    values: bool,
    /// Read the collection at this revision
    #[arg(long, value_name = "N", requires = "collection")]
    revision: Option<u64>,
    /// Show the plain keys as they were at one instant. A collection is always read in this way
    #[arg(long)]
    snapshot: bool,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Start after this key, which is the last one of the previous page
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Print only the number of matches
    #[arg(long, conflicts_with_all = ["values", "limit", "explain"])]
    count: bool,
    /// Also say whether an index was used, and how many keys were read
    #[arg(long)]
    explain: bool,
}

impl Find {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        let filter = self.filter.filter(format)?.ok_or_else(|| {
            let fix = "add it as in --where 'city == \"Oslo\"'; to list all keys, use 'kvnode ls'";
            usage("the expression is missing", "no --where was given", fix)
        })?;
        let selection = Selection {
            after: self.after.as_deref().unwrap_or_default(),
            filter: Some(&filter),
            has_values: self.values,
            explains: self.explain,
            revision: self.revision.unwrap_or(0),
            wants_snapshot: self.snapshot,
            limit: self.limit,
            ..Selection::of(self.collection.as_deref(), &self.prefix)
        };
        let kv = target.connect().await?;
        if self.count {
            return print(&listing::count(&kv, selection).await?, format);
        }
        listing::print(&kv, selection, format).await
    }
}
