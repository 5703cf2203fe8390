//! `index add`, `index list` and `index remove`.

use crate::client_error::diagnose;
use crate::keys::scope_text;
use crate::keys::show::key_line;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use client::v1;
use errors::{Diagnostic, key_text};
use serde_json::{Value as Json, json};

/// Add, list or remove the indexes that make 'kvnode find' fast
#[derive(Debug, Args)]
#[command(
    arg_required_else_help = false,
    after_help = "Examples:\n  kvnode index add city --prefix user/\n  kvnode index list"
)]
pub(crate) struct Index {
    #[command(subcommand)]
    what: IndexCommand,
}

#[derive(Debug, Subcommand)]
enum IndexCommand {
    /// Index fields of the documents with a prefix
    #[command(
        after_help = "The replicas build it in the background, and 'kvnode find --explain' shows its use.\n\n\
        Examples:\n  kvnode index add city --prefix user/\n  kvnode index add customer created --prefix order/\n  \
        kvnode index add spec.replicas --collection etcd"
    )]
    Add(Definition),
    /// List the indexes
    #[command(
        alias = "ls",
        after_help = "Examples:\n  kvnode index list\n  kvnode index list --collection jobs"
    )]
    List {
        /// List only the indexes of this collection
        #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        collection: Option<String>,
    },
    /// Remove an index
    #[command(aliases = ["rm", "delete"], after_help = "Examples:\n  kvnode index remove city --prefix user/\n  kvnode index remove state --collection jobs")]
    Remove(Definition),
}

#[derive(Debug, Args)]
struct Definition {
    /// The fields, as an expression names them. A find can be ordered by the last, if it fixes the others
    /// with ==
    #[arg(required = true, value_name = "FIELD")]
    fields: Vec<String>,
    /// Only keys with this prefix; a find must use the same, or a longer one
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
}

impl Definition {
    fn to_wire(&self) -> v1::Index {
        let (collection, prefix) = (self.collection.clone().unwrap_or_default(), self.prefix.clone());
        v1::Index { collection, prefix, field: self.fields.join(", ") }
    }

    fn text(&self) -> String {
        let documents = scope_text("the documents", self.collection.as_deref(), &self.prefix);
        format!("index of {} for {documents}", key_text(&self.fields.join(", ")))
    }

    fn output(&self, verb: &str, existed: bool) -> Output {
        let index = self.to_wire();
        let (mut json, table) = (to_json(&index), table(&[index]));
        json["existed"] = existed.into();
        Output {
            notes: vec![format!("{verb} the {}", self.text())],
            has_changed: true,
            ..Output::new("", json, table)
        }
    }
}

fn to_json(index: &v1::Index) -> Json {
    let collection = Some(&index.collection).filter(|name| !name.is_empty());
    json!({ "field": index.field, "prefix": index.prefix, "collection": collection })
}

fn row(index: &v1::Index) -> Vec<String> {
    [&index.field, &index.prefix, &index.collection].map(|text| key_line(text)).to_vec()
}

fn table(indexes: &[v1::Index]) -> Vec<Vec<String>> {
    rows(&["FIELD", "PREFIX", "COLLECTION"], indexes.iter().map(row).collect())
}

impl Index {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let kv = target.connect().await?;
        match self.what {
            IndexCommand::Add(index) => {
                let existed = kv.add_index(&index.to_wire()).await.map_err(diagnose)?;
                Ok(index.output(if existed { "kept" } else { "added" }, existed))
            }
            IndexCommand::Remove(index) => {
                match kv.remove_index(&index.to_wire()).await.map_err(diagnose)? {
                    true => Ok(index.output("removed", true)),
                    false => Err(Diagnostic::new(
                        errors::INDEX_NOT_FOUND,
                        format!("there is no {}", index.text()),
                        "its fields, prefix and collection must all be the same as when it was added",
                        "'kvnode index list' shows them",
                    )),
                }
            }
            IndexCommand::List { collection } => {
                let mut all = kv.indexes().await.map_err(diagnose)?;
                all.retain(|index| collection.as_ref().is_none_or(|name| *name == index.collection));
                let plain: String = all.iter().map(|index| row(index).join("\t") + "\n").collect();
                let json = json!({ "indexes": all.iter().map(to_json).collect::<Vec<_>>() });
                let notes = Vec::from_iter(
                    all.is_empty().then(|| "no indexes; 'kvnode index add FIELD' adds one".to_owned()),
                );
                Ok(Output { notes, ..Output::new(plain, json, table(&all)) })
            }
        }
    }
}
