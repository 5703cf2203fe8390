//! `ttl`: shows, changes or removes the time that a key has left.

use crate::client_error::diagnose;
use crate::keys::hint;
use crate::keys::show::{time_text, ttl_text, with_ttl};
use crate::options::ClientOptions;
use crate::output::{Output, rows, written};
use crate::stale::StaleFlags;
use clap::Args;
use client::{Condition, Error};
use errors::{Diagnostic, key_text};
use serde_json::json;
use std::time::Duration;

/// Show, change or remove the time that a key has left.
#[derive(Debug, Args)]
#[command(after_help = "A change keeps the value, and gives the key a new version. A key in a collection\n\
    moves to a new lease, or to none.\n\n\
    Examples:\n  kvnode ttl session/7\n  kvnode ttl session/7 30m\n  kvnode ttl job/7 --remove --collection jobs")]
pub(crate) struct Ttl {
    /// The key
    key: String,
    /// Make the key expire after this time from now
    #[arg(value_parser = crate::options::duration, group = "change")]
    time: Option<Duration>,
    /// Make the key permanent
    #[arg(long, group = "change")]
    remove: bool,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Change it only if the key has this version
    #[arg(long, value_name = "N", requires = "change")]
    if_version: Option<u64>,
}

impl Ttl {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let (kv, key, collection) = (target.connect().await?, self.key.as_str(), self.collection.as_deref());
        let keys = kv.keys(collection);
        let found = if self.time.is_some() || self.remove {
            let condition = self.if_version.map_or(Condition::Always, Condition::Version);
            match keys.set_ttl(key, self.time, condition).await {
                Ok(version) => Some(written("changed", key, version)),
                Err(Error::NotFound(detail)) if detail.code == errors::KEY_NOT_FOUND.code => None,
                Err(e) => return Err(diagnose(e)),
            }
        } else {
            keys.version_and_ttl(key).await.map_err(diagnose)?.map(|(version, ttl)| show(key, version, ttl))
        };
        match found {
            Some(output) => Ok(output),
            None => Err(hint::missing_key(&kv, collection, key, StaleFlags::default()).await),
        }
    }
}

fn show(key: &str, version: u64, ttl: client::Ttl) -> Output {
    let plain = match ttl {
        client::Ttl::Never => "none".to_owned(),
        client::Ttl::Remaining(time) => time_text(time),
        client::Ttl::Unknown => ttl_text(ttl),
    };
    let table =
        rows(&["KEY", "VERSION", "TTL"], vec![vec![key_text(key), version.to_string(), ttl_text(ttl)]]);
    Output::new(plain, with_ttl(json!({ "key": key, "version": version }), ttl), table)
}
