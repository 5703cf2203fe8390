//! `find`: the documents for which an expression holds.

use crate::input::usage;
use crate::keys::filter::FilterFlags;
use crate::keys::flags::ScanFlags;
use crate::keys::selection::Selection;
use crate::options::ClientOptions;
use crate::output::Format;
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
    kvnode find order/ --where 'customer == \"ann\"' --reverse --limit 5\n  \
    kvnode find /apps/ --where 'spec.replicas > 3' --collection etcd --explain")]
pub(crate) struct Find {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    filter: FilterFlags,
    #[command(flatten)]
    scan: ScanFlags,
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
        let matches =
            Selection { filter: Some(&filter), explains: self.explain, ..Selection::of(None, &self.prefix) };
        self.scan.run(matches, target, format).await
    }
}
