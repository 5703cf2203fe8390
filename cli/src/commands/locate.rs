//! `locate`: the partition and the replicas of a key or a collection.
//!
//! A terminal gets a table with the partition's number, and an explanation below it. A pipe gets only the
//! table, with each replica's *position* on the hash ring in place of that number.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Output, columns, is_piped, rows};
use clap::Args;
use errors::Diagnostic;
use formats::status::{address_of, id_of};
use proto::v1;
use serde_json::json;

/// Show the partition and the replicas of a key.
#[derive(Debug, Args)]
#[command(
    after_help = "The replica marked 'home' is the preferred leader. A terminal also gets the partition's position and the path of a lookup. All keys of a collection are in one partition.\n\n\
    Examples:\n  kvnode locate greeting\n  kvnode locate --collection jobs -o json"
)]
pub(crate) struct Locate {
    /// The key, which need not exist
    #[arg(required_unless_present = "collection")]
    key: Option<String>,
    /// Locate this collection instead of a plain key
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
}

impl Locate {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        // A collection is placed like the plain key that has its name.
        let name = self.collection.as_ref().or(self.key.as_ref()).map_or("", String::as_str);
        let client = target.connect().await?;
        let location = client.locate(name).await.map_err(diagnose)?;
        let partition = location.partition.map_or_else(|| "-".to_owned(), |partition| partition.to_string());
        let row = |replica: &v1::Replica| {
            let (owner, role) =
                (replica.owner.as_ref(), if replica.slot == location.home_slot { "home" } else { "" });
            vec![
                replica.slot.to_string(),
                if is_piped() { replica.position.clone() } else { partition.clone() },
                id_of(owner),
                address_of(owner),
                role.to_owned(),
            ]
        };
        let place = if is_piped() { "POSITION" } else { "PARTITION" };
        let table =
            rows(&["SLOT", place, "NODE", "OVERLAY", ""], location.replicas.iter().map(row).collect());
        let mut json = formats::location::to_json(name, &location);
        if let Some(collection) = &self.collection {
            // `to_json` has reported the collection's name as the key.
            (json["key"], json["collection"]) = (json!(self.key), json!(collection));
        }
        // A pipe gets no explanation, so that each line is a replica.
        let words = formats::location::explanation(&location).into_iter().filter(|_| !is_piped());
        let plain = [columns(&table)].into_iter().chain(words).collect::<Vec<_>>().join("\n");
        let mut output = Output::new(plain, json, table);
        output.warnings.extend(outage::warning(&client).await);
        Ok(output)
    }
}
