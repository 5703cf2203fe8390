//! The commands that change one user, wherever it is stored.

use super::done;
use super::permissions::UserPermissions;
use crate::input::usage;
use crate::options::duration;
use crate::output::{Output, rows};
use auth::access::Access;
use auth::grant::{Grant, grant_command};
use auth::ring_users::RingUser;
use auth::users_file::{ANONYMOUS, UserEntry, generate_token, hash_of, token_id};
use clap::{Args, Subcommand};
use core::time::Duration;
use errors::Diagnostic;
use errors::text::shell_word;
use serde_json::{Value as Json, json};

#[derive(Debug, Subcommand)]
pub(super) enum UserEdit {
    /// Add a user and print its token, which cannot be retrieved later
    #[command(
        after_help = "Examples:\n  kvnode user add alice --write '' --administer\n  kvnode user add anonymous --read public/\n  \
        kvnode user add blue --etcd-key-space blue --certificate blue-apiserver"
    )]
    Add {
        #[command(flatten)]
        args: UserArgs,
        /// The token expires after this time, such as 90d. It does not work with a users file
        #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "certificate")]
        expires: Option<Duration>,
        /// Print a credential, which holds the token and the CAs of the ring's secret
        #[arg(long, conflicts_with = "certificate")]
        credential: bool,
    },
    /// Add permissions to a user, and keep its others
    #[command(after_help = "Examples:\n  kvnode user grant shop --write orders/\n  \
        kvnode user grant shop --collection etcd --write /shop/\n  \
        kvnode user grant prometheus --collection services --read ''")]
    Grant(UserPermissions),
    /// Remove permissions from a user, exactly as they were granted
    #[command(after_help = "Examples:\n  kvnode user revoke shop --write orders/\n  \
        kvnode user revoke shop --collection etcd --write /shop/")]
    Revoke(UserPermissions),
    /// Replace all of a user's permissions, and report those that it loses
    #[command(
        after_help = "Examples:\n  kvnode user set alice --read '' --monitor\n  kvnode user set shop --write carts/"
    )]
    Set(UserArgs),
    /// Issue an additional token for a user
    #[command(after_help = "Examples:\n  kvnode user token alice\n  kvnode user token alice --only")]
    Token {
        /// The user
        name: String,
        /// Revoke the user's previous tokens
        #[arg(long)]
        only: bool,
        /// With --only, also remove the user's etcd password, which ends its logins
        #[arg(long, requires = "only")]
        remove_password: bool,
        /// The token expires after this time, such as 90d. It does not work with a users file
        #[arg(long, value_name = "TIME", value_parser = duration)]
        expires: Option<Duration>,
        /// Print a credential, which holds the token and the CAs of the ring's secret
        #[arg(long)]
        credential: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Revoke one token of a user, and keep its others
    #[command(after_help = "Examples:\n  kvnode user revoke-token shop 80602584ffc6\n  \
        kvnode user --users users.toml revoke-token shop 80602584ffc6")]
    RevokeToken {
        /// The user
        name: String,
        /// The token's id, which 'kvnode user tokens' shows
        id: String,
    },
    /// Remove a user
    #[command(
        after_help = "Examples:\n  kvnode user remove alice\n  kvnode user --users users.toml remove shop"
    )]
    Remove {
        /// The user
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

impl UserEdit {
    pub(super) fn name(&self) -> &str {
        match self {
            UserEdit::Add { args, .. } | UserEdit::Set(args) => &args.user.name,
            UserEdit::Grant(user) | UserEdit::Revoke(user) => &user.name,
            UserEdit::Token { name, .. }
            | UserEdit::RevokeToken { name, .. }
            | UserEdit::Remove { name, .. } => name,
        }
    }

    pub(super) fn may_print_token(&self) -> bool {
        self.is_add() || matches!(self, UserEdit::Token { .. })
    }

    pub(super) fn is_add(&self) -> bool {
        matches!(self, UserEdit::Add { .. })
    }

    pub(super) fn prints_credential(&self) -> bool {
        matches!(self, UserEdit::Add { credential: true, .. } | UserEdit::Token { credential: true, .. })
    }

    /// What the command destroys, for the question. `None` if it destroys nothing, or `--yes` was given.
    pub(super) fn unconfirmed_effect(&self) -> Option<String> {
        if let UserEdit::Remove { name, yes: false } = self {
            Some(format!("removes the user {name}"))
        } else if let UserEdit::Token { name, only: true, yes: false, .. } = self {
            Some(format!("revokes all present tokens of the user {name}"))
        } else {
            None
        }
    }

    /// Changes, adds or removes the user. It exists, unless the command is `add`.
    pub(super) fn apply(&self, slot: &mut Option<RingUser>) -> Result<Output, Diagnostic> {
        let name = self.name();
        if self.is_add() && slot.is_some() {
            return Err(usage(
                format!("the user {name} already exists"),
                "user names must be unique",
                "choose another name, or add permissions with 'kvnode user grant'",
            ));
        }
        let user = slot.get_or_insert_default();
        match self {
            UserEdit::Add { args, expires, .. } => args.add(user, *expires),
            UserEdit::Grant(permissions) => permissions.grant(user),
            UserEdit::Revoke(permissions) => permissions.revoke(user),
            UserEdit::Set(args) => Ok(args.set(user)),
            UserEdit::Token { only, expires, .. } => {
                if *only {
                    user.entry.tokens.clear();
                }
                let mut output = issue_token(name, user, *expires)?;
                // The suggested command keeps its `--` only if the name could be taken for a flag.
                if let [oldest, _, ..] = user.entry.tokens.as_slice() {
                    let command =
                        format!("kvnode user revoke-token -- {} {}", shell_word(name), token_id(oldest));
                    let command =
                        if name.starts_with('-') { command } else { command.replacen(" --", "", 1) };
                    output
                        .notes
                        .push(format!("when no client uses the oldest token any more, revoke it: {command}"));
                }
                Ok(output)
            }
            UserEdit::RevokeToken { id, .. } => revoke_token(name, user, id),
            UserEdit::Remove { .. } => {
                *slot = None;
                Ok(Output { notes: vec![format!("removed the user {name}")], ..done() })
            }
        }
    }
}

/// A user with its permissions and certificates.
#[derive(Debug, Args)]
pub(super) struct UserArgs {
    #[command(flatten)]
    user: UserPermissions,
    /// Authenticate by this name in a client certificate, and issue no token.
    /// Can be repeated
    #[arg(long, value_name = "NAME")]
    certificate: Vec<String>,
    /// Serve the user's etcd requests from this collection; '' for the default.
    /// Without other permission flags, it grants reading and writing all of it
    #[arg(long, value_name = "COLLECTION")]
    etcd_key_space: Option<String>,
}

impl UserArgs {
    fn key_space(&self) -> Option<&String> {
        self.etcd_key_space.as_ref().filter(|name| !name.is_empty())
    }

    /// The permissions that the flags name, or else the whole key space.
    fn grants(&self) -> Vec<Grant> {
        let named = self.user.flags.grants();
        if named.is_empty() && self.user.role.is_empty() {
            self.key_space().map(|name| whole(name)).into_iter().collect()
        } else {
            named
        }
    }

    /// Replaces the user's permissions. Its certificates and its key space are kept unless new ones are
    /// given.
    fn set(&self, user: &mut RingUser) -> Output {
        let (mut output, entry) = (self.user.set(user, &self.grants()), &mut user.entry);
        if !self.certificate.is_empty() {
            let before = std::mem::replace(&mut entry.certificates, self.certificate.clone());
            for name in before.iter().filter(|name| !entry.certificates.contains(name)) {
                report(&mut output, "removed", format!("--certificate {}", shell_word(name)));
            }
        }
        if self.etcd_key_space.is_some() && entry.etcd_key_space.as_ref() != self.key_space() {
            let before = std::mem::replace(&mut entry.etcd_key_space, self.key_space().cloned());
            for (change, name) in [("added", self.key_space()), ("removed", before.as_ref())] {
                if let Some(name) = name {
                    report(&mut output, change, format!("--etcd-key-space {}", shell_word(name)));
                }
            }
        }
        output.notes.extend(key_space_hint(&self.user.name, user));
        output
    }

    fn add(&self, user: &mut RingUser, expires: Option<Duration>) -> Result<Output, Diagnostic> {
        let (name, etcd_key_space) = (&self.user.name, self.key_space().cloned());
        user.entry =
            UserEntry { certificates: self.certificate.clone(), etcd_key_space, ..UserEntry::default() };
        self.user.set(user, &self.grants());
        let mut output = match name != ANONYMOUS && self.certificate.is_empty() {
            true => issue_token(name, user, expires)?,
            false if expires.is_some() => {
                return Err(usage("no user was added", "anonymous has no token", "omit --expires"));
            }
            false => token_output(name, None),
        };
        output.notes.extend(self.user.flags.etcd_hint());
        output.notes.extend(key_space_hint(name, user));
        Ok(output)
    }
}

/// Reports that a flag was `added` or `removed`.
fn report(output: &mut Output, change: &str, flag: String) {
    output.notes.push(format!("{change} {flag}"));
    if let Some(all) = output.json.get_mut(change).and_then(Json::as_array_mut) {
        all.push(flag.into());
    }
}

/// The permission to read and write a whole collection.
fn whole(collection: &str) -> Grant {
    Grant::Keys { collection: Some(collection.to_owned()), access: Access::Write, prefix: String::new() }
}

/// A hint if the user has no permission in the key space that it is bound to.
fn key_space_hint(user: &str, RingUser { entry, roles, .. }: &RingUser) -> Option<String> {
    let name = entry.etcd_key_space.as_ref().filter(|_| roles.is_empty())?;
    // The empty prefix of plain keys also covers all collections. A user with roles gets no hint, because a
    // role may grant the permission.
    let has_access = entry.prefixes_in(&store::Key::new(name.as_bytes())).next().is_some()
        || entry.read.iter().chain(&entry.write).any(String::is_empty);
    (!has_access).then(|| {
        format!(
            "the user has no permission in its key space; to grant all of it: {}",
            grant_command(user, &whole(name))
        )
    })
}

/// Generates a token and stores its hash. Expired ones are dropped, so that regular rotations leave nothing
/// behind.
fn issue_token(name: &str, user: &mut RingUser, expires: Option<Duration>) -> Result<Output, Diagnostic> {
    let (token, now_s) = (generate_token()?, auth::now_s());
    user.entry.tokens.retain(|hash| user.expiries.get(hash).is_none_or(|at| *at > now_s));
    user.entry.tokens.push(hash_of(&token));
    user.expiries.extend(expires.map(|time| (hash_of(&token), now_s.saturating_add(time.as_secs().max(1)))));
    Ok(token_output(name, Some(token)))
}

fn token_output(name: &str, token: Option<String>) -> Output {
    let (plain, hash) = (token.clone().unwrap_or_default(), token.as_deref().map(hash_of));
    let json = json!({ "user": name, "token": token, "token_id": hash.as_deref().map(token_id) });
    Output { has_changed: true, ..Output::new(plain.clone(), json, rows(&["TOKEN"], vec![vec![plain]])) }
}

fn revoke_token(name: &str, user: &mut RingUser, id: &str) -> Result<Output, Diagnostic> {
    let tokens = &mut user.entry.tokens;
    let Some(index) = tokens.iter().position(|hash| token_id(hash) == id) else {
        // The argument is not repeated, because it may be the token itself.
        let ids: Vec<&str> = tokens.iter().map(|hash| token_id(hash)).collect();
        let cause = if ids.is_empty() {
            "it has no tokens".to_owned()
        } else {
            format!("its tokens, oldest first, have the ids {}", ids.join(", "))
        };
        return Err(usage(
            format!("the user {name} has no token with that id; nothing was changed"),
            cause,
            "pass the id of a token",
        ));
    };
    tokens.remove(index);
    Ok(Output { notes: vec![format!("revoked the token {id}")], ..done() })
}
