//! `find`: the documents for which an expression holds.

use crate::input::usage;
use crate::keys::filter::FilterFlags;
use crate::keys::flags::ScanFlags;
use crate::keys::selection::Selection;
use crate::options::ClientOptions;
use crate::output::Format;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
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
    kvnode find order/ --where 'customer == \"ann\"' --order-by created --reverse --limit 5\n  \
    kvnode find /apps/ --where 'spec.replicas > 3' --collection etcd --explain")]
pub(crate) struct Find {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    filter: FilterFlags,
    /// Order by this field instead of by key. It needs an index; see 'kvnode index add --help'
    #[arg(long, value_name = "FIELD", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["after", "before", "delimiter", "count"])]
    order_by: Option<String>,
    /// Continue an ordered find at the next_page that -o json has printed
    #[arg(long, value_name = "TOKEN", requires = "order_by", conflicts_with = "snapshot")]
    page: Option<String>,
    #[command(flatten)]
    scan: ScanFlags,
    /// Also say whether an index was used, and how many keys were read
    #[arg(long)]
    explain: bool,
}

impl Find {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        let filter = self.filter.filter(format)?;
        if filter.is_none() && self.order_by.is_none() {
            let fix = "add it as in --where 'city == \"Oslo\"'; to list all keys, use 'kvnode ls'";
            return Err(usage("the expression is missing", "no --where was given", fix));
        }
        let page = URL_SAFE_NO_PAD.decode(self.page.unwrap_or_default()).map_err(|error| {
            usage("the page is not valid", error.to_string(), "pass the next_page that -o json has printed")
        })?;
        let matches = Selection {
            filter: filter.as_ref(),
            order_by: self.order_by.as_deref().unwrap_or_default(),
            page: &page,
            explains: self.explain,
            ..Selection::of(None, &self.prefix)
        };
        self.scan.run(matches, target, format).await
    }
}
