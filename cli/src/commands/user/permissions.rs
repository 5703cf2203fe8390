//! The flags that name permissions, and how `user set`, `grant` and `revoke` change a user's.

use crate::input::usage;
use crate::output::Output;
use auth::grant::{Access, Grant, grant_command};
use auth::users_file::UserEntry;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use errors::Diagnostic;
use serde_json::json;

/// A user and some permissions.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("prefixes").args(["read", "write"]).multiple(true)))]
pub(super) struct UserPermissions {
    /// The user; 'anonymous' applies to clients without a token or certificate
    pub(super) name: String,
    /// Reading the plain keys, and the whole collections, whose names have this
    /// prefix; '' for all. For etcd's keys, see --collection. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    read: Vec<String>,
    /// Like --read, for reading and writing. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    write: Vec<String>,
    /// Apply --read and --write to the keys inside exactly this collection;
    /// etcd's keys are in the collection 'etcd'
    #[arg(long, value_name = "NAME", requires = "prefixes", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Viewing nodes, load, settings and the dashboard; --watch is its
    /// deprecated name
    #[arg(long, alias = "watch")]
    monitor: bool,
    /// Registering HTTP, TCP and gRPC health checks over Consul's API, which
    /// makes the nodes call any address
    #[arg(long)]
    checks: bool,
    /// Adding, removing and stopping nodes, administering the ring and running
    /// benchmarks; implies --monitor and --checks
    #[arg(long)]
    administer: bool,
}

impl UserPermissions {
    pub(super) fn grants(&self) -> Vec<Grant> {
        let prefixes =
            self.read.iter().map(|p| (Access::Read, p)).chain(self.write.iter().map(|p| (Access::Write, p)));
        let keys = prefixes.map(|(access, prefix)| Grant::Keys {
            collection: self.collection.clone(),
            access,
            prefix: prefix.clone(),
        });
        keys.chain(self.monitor.then_some(Grant::Monitor))
            .chain(self.checks.then_some(Grant::Checks))
            .chain(self.administer.then_some(Grant::Administer))
            .collect()
    }

    /// A hint if a prefix looks like a key of etcd, to which it does not apply.
    pub(super) fn etcd_hint(&self) -> Option<String> {
        let has_path = self.read.iter().chain(&self.write).any(|prefix| prefix.starts_with('/'));
        let hint = "without --collection, a prefix matches plain keys and the names of collections; for etcd's keys, add \
                    --collection etcd";
        (has_path && self.collection.is_none()).then(|| hint.to_owned())
    }

    fn some_grants(&self) -> Result<Vec<Grant>, Diagnostic> {
        Some(self.grants()).filter(|grants| !grants.is_empty()).ok_or_else(|| {
            let fix = "pass --read PREFIX, --write PREFIX, --monitor, --checks or --administer";
            usage("nothing was changed", "no permission was given", fix)
        })
    }

    /// Replaces the user's permissions with `grants`.
    pub(super) fn set(&self, entry: &mut UserEntry, grants: &[Grant]) -> Output {
        let (before, mut output) = (entry.grants(), replace(entry, grants));
        let lost = before.iter().find(|old| !grants.iter().any(|new| new.includes(old)));
        output.notes.extend(lost.map(|grant| {
            format!("'set' replaces all permissions; to add one back: {}", grant_command(&self.name, grant))
        }));
        output.notes.extend(self.etcd_hint());
        output
    }

    /// Adds these permissions to the user's.
    pub(super) fn grant(&self, entry: &mut UserEntry) -> Result<Output, Diagnostic> {
        let mut output = replace(entry, &[entry.grants(), self.some_grants()?].concat());
        output.notes.extend(self.etcd_hint());
        Ok(output)
    }

    /// Removes these permissions. One that the user lacks is an error, so that a typo does not leave access in place.
    pub(super) fn revoke(&self, entry: &mut UserEntry) -> Result<Output, Diagnostic> {
        let (mut kept, revoked) = (entry.grants(), self.some_grants()?);
        if let Some(missing) = revoked.iter().find(|grant| !kept.contains(grant)) {
            let held = if kept.is_empty() { "no permissions".to_owned() } else { flags(&kept).join(", ") };
            return Err(usage(
                format!("the user {} was not granted {missing}; nothing was changed", self.name),
                format!("it has {held}"),
                "revoke a permission exactly as it was granted; to narrow one, grant the narrower one first",
            ));
        }
        kept.retain(|grant| !revoked.contains(grant));
        let mut output = replace(entry, &kept);
        for gone in &revoked {
            let wider = kept.iter().find(|grant| grant.includes(gone));
            output
                .notes
                .extend(wider.map(|wider| format!("the user still has {wider}, which includes {gone}")));
        }
        Ok(output)
    }
}

fn flags<'a>(grants: impl IntoIterator<Item = &'a Grant>) -> Vec<String> {
    grants.into_iter().map(Grant::to_string).collect()
}

/// Gives the user exactly these permissions, and reports the difference.
fn replace(entry: &mut UserEntry, grants: &[Grant]) -> Output {
    let before = entry.grants();
    entry.set_grants(grants);
    let after = entry.grants();
    let added = flags(after.iter().filter(|grant| !before.contains(grant)));
    let removed = flags(before.iter().filter(|grant| !after.contains(grant)));
    let json = json!({ "done": true, "added": added, "removed": removed });
    let mut output = Output { json, ..super::done() };
    output.notes.extend(added.iter().map(|grant| format!("added {grant}")));
    output.notes.extend(removed.iter().map(|grant| format!("removed {grant}")));
    if output.notes.is_empty() {
        output.notes.push("the user already had these permissions".to_owned());
    }
    output
}
