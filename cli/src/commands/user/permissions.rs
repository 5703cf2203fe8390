//! The flags that name permissions, and how `user set`, `grant` and `revoke` change a user's.

use crate::input::usage;
use crate::output::Output;
use auth::access::Access;
use auth::grant::{Grant, grant_command};
use auth::range_permission::RangePermission;
use auth::ring_users::RingUser;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use errors::Diagnostic;
use errors::text::shell_word;
use serde_json::json;

/// A user, some permissions and some roles.
#[derive(Debug, Args)]
pub(super) struct UserPermissions {
    /// The user; 'anonymous' applies to clients without a token or certificate
    pub(super) name: String,
    #[command(flatten)]
    pub(super) flags: PermissionFlags,
    /// The permissions of this role; 'root' has all. A users file has no roles. Can be repeated
    #[arg(long, value_name = "ROLE")]
    pub(super) role: Vec<String>,
}

/// Some permissions.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("prefixes").args(["read", "write"]).multiple(true)))]
pub(super) struct PermissionFlags {
    /// Reading the plain keys with this prefix; '' for all keys and collections.
    /// For etcd's keys, see --collection. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    read: Vec<String>,
    /// Like --read, for reading and writing. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    write: Vec<String>,
    /// Apply --read and --write to the keys inside exactly this collection;
    /// etcd's keys are in the collection 'etcd'
    #[arg(long, value_name = "NAME", requires = "prefixes", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Like --collection, for every collection whose name has this prefix, including later ones
    #[arg(long, value_name = "PREFIX", requires = "prefixes", conflicts_with_all = ["collection", "exact", "until"])]
    collections: Option<String>,
    /// Make --read and --write name single keys instead of prefixes. It needs --collection
    #[arg(long, requires = "collection")]
    exact: bool,
    /// Make --read and --write name the start of a range that ends before this key; '' for no end. It needs
    /// --collection
    #[arg(long, value_name = "KEY", requires = "collection", conflicts_with = "exact")]
    until: Option<String>,
    /// Viewing nodes, load, settings and the dashboard
    #[arg(long)]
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

impl PermissionFlags {
    pub(super) fn grants(&self) -> Vec<Grant> {
        let prefixes =
            self.read.iter().map(|p| (Access::Read, p)).chain(self.write.iter().map(|p| (Access::Write, p)));
        let keys = prefixes.map(|(access, key)| match self.collection.clone() {
            Some(collection) if self.exact || self.until.is_some() => {
                let (key, until, write) = (key.clone(), self.until.clone(), access == Access::Write);
                Grant::Range { collection, range: RangePermission { key, until, write } }
            }
            None if let Some(names) = self.collections.clone() => {
                Grant::Collections { names, access, prefix: key.clone() }
            }
            collection => Grant::Keys { collection, access, prefix: key.clone() },
        });
        keys.chain(self.monitor.then_some(Grant::Monitor))
            .chain(self.checks.then_some(Grant::Checks))
            .chain(self.administer.then_some(Grant::Administer))
            .collect()
    }

    /// A hint if a prefix looks like a key of etcd, to which it does not apply.
    pub(super) fn etcd_hint(&self) -> Option<String> {
        let has_path = self.read.iter().chain(&self.write).any(|prefix| prefix.starts_with('/'));
        let hint = "without --collection, a prefix matches only plain keys; for etcd's keys, add \
                    --collection etcd";
        (has_path && self.collection.is_none() && self.collections.is_none()).then(|| hint.to_owned())
    }

    /// Replaces the permissions of a role.
    pub(super) fn set_role(&self, role: &mut RingUser) -> Output {
        let mut output = replace(role, &self.grants(), &[]);
        output.notes.extend(self.etcd_hint());
        output
    }
}

impl UserPermissions {
    fn some_grants(&self) -> Result<Vec<Grant>, Diagnostic> {
        Some(self.flags.grants()).filter(|grants| !grants.is_empty() || !self.role.is_empty()).ok_or_else(
            || {
                let fix =
                    "pass --read PREFIX, --write PREFIX, --monitor, --checks, --administer or --role ROLE";
                usage("nothing was changed", "no permission was given", fix)
            },
        )
    }

    /// Replaces the user's permissions with `grants`, and its roles with these.
    pub(super) fn set(&self, user: &mut RingUser, grants: &[Grant]) -> Output {
        let (before, mut output) = (user.entry.grants(), replace(user, grants, &self.role));
        let lost = before.iter().find(|old| !grants.iter().any(|new| new.includes(old)));
        output.notes.extend(lost.map(|grant| {
            format!("'set' replaces all permissions; to add one back: {}", grant_command(&self.name, grant))
        }));
        output.notes.extend(self.flags.etcd_hint());
        output
    }

    /// Adds these permissions and roles to the user's.
    pub(super) fn grant(&self, user: &mut RingUser) -> Result<Output, Diagnostic> {
        let (grants, roles) =
            ([user.entry.grants(), self.some_grants()?].concat(), [&user.roles[..], &self.role].concat());
        let mut output = replace(user, &grants, &roles);
        output.notes.extend(self.flags.etcd_hint());
        Ok(output)
    }

    /// Removes these permissions and roles. One that the user lacks is an error, so that a typo does not
    /// leave access in place.
    pub(super) fn revoke(&self, user: &mut RingUser) -> Result<Output, Diagnostic> {
        let (mut kept, mut roles, revoked) = (user.entry.grants(), user.roles.clone(), self.some_grants()?);
        let held = flags(&kept, &roles);
        if let Some(missing) = flags(&revoked, &self.role).iter().find(|flag| !held.contains(flag)) {
            return Err(usage(
                format!("the user {} was not granted {missing}; nothing was changed", self.name),
                format!(
                    "it has {}",
                    if held.is_empty() { "no permissions".to_owned() } else { held.join(", ") }
                ),
                "revoke a permission exactly as it was granted; to narrow one, grant the narrower one first",
            ));
        }
        kept.retain(|grant| !revoked.contains(grant));
        roles.retain(|role| !self.role.contains(role));
        let mut output = replace(user, &kept, &roles);
        for gone in &revoked {
            let wider = kept.iter().find(|grant| grant.includes(gone));
            output
                .notes
                .extend(wider.map(|wider| format!("the user still has {wider}, which includes {gone}")));
        }
        if !revoked.is_empty() && !roles.is_empty() {
            output
                .notes
                .push(format!("the user still has the permissions of its roles: {}", roles.join(", ")));
        }
        Ok(output)
    }
}

fn flags(grants: &[Grant], roles: &[String]) -> Vec<String> {
    grants
        .iter()
        .map(Grant::to_string)
        .chain(roles.iter().map(|role| format!("--role {}", shell_word(role))))
        .collect()
}

/// Gives the user exactly these permissions and roles, and reports the difference.
fn replace(user: &mut RingUser, grants: &[Grant], roles: &[String]) -> Output {
    let before = flags(&user.entry.grants(), &user.roles);
    user.entry.set_grants(grants);
    user.roles = roles.to_vec();
    user.roles.sort();
    user.roles.dedup();
    let after = flags(&user.entry.grants(), &user.roles);
    let added: Vec<&String> = after.iter().filter(|flag| !before.contains(flag)).collect();
    let removed: Vec<&String> = before.iter().filter(|flag| !after.contains(flag)).collect();
    let json = json!({ "done": true, "added": added, "removed": removed });
    let mut output = Output { json, ..super::done() };
    output.notes.extend(added.iter().map(|flag| format!("added {flag}")));
    output.notes.extend(removed.iter().map(|flag| format!("removed {flag}")));
    if output.notes.is_empty() {
        output.notes.push("it already had these permissions".to_owned());
    }
    output
}
