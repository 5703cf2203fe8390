//! The list of commands, and their dispatch.
//!
//! Invariant: no module under `commands` imports another. What two of them need is a module at the crate's
//! root.

mod backup;
mod bench;
mod certs;
mod cluster;
mod collection;
mod completions;
mod config;
mod copy;
mod data;
mod demote;
mod dev;
mod dissolve;
mod export;
mod find;
mod healthcheck;
mod history;
mod import;
mod index;
mod keep_history;
mod kv;
mod layout;
mod lease;
mod leave;
mod locate;
mod lock;
mod locks;
mod ls;
mod mv;
mod patch;
mod promote;
mod remove;
mod restore;
mod salvage;
mod secret;
mod services;
mod status;
mod ttl;
mod txn;
mod undo;
mod upgrade;
mod usage;
mod user;
mod verify;
mod version;
mod watch;

use crate::child;
use crate::options::ClientOptions;
use crate::output::{Format, print};
use crate::process::block_on;
use clap::Subcommand;
use errors::{Diagnostic, Exit};
use std::collections::BTreeMap;
use std::path::PathBuf;

// A doc comment on a variant would discard the long description of its arguments' type, so those variants set
// `about`.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Read a key
    Get(kv::Get),
    /// Write a key
    #[command(alias = "set")]
    Put(kv::Put),
    /// Delete a key
    #[command(aliases = ["delete", "rm"])]
    Del(kv::Del),
    /// Compare and swap: write a key if it has the expected value
    Cas(kv::Cas),
    /// Increment a number
    Incr(kv::Incr),
    /// Change a part of a JSON document
    Patch(patch::Patch),
    /// Show, change or remove the time that a key has left
    Ttl(ttl::Ttl),
    /// List keys in order, or list the collections
    #[command(alias = "list")]
    Ls(ls::Ls),
    #[command(about = "Show the keys and bytes of each folder, the largest first")]
    Usage(usage::Usage),
    /// Rename the keys with a prefix in a collection
    Mv(mv::Mv),
    /// Find documents by their fields
    Find(find::Find),
    /// Add, list or remove the indexes that make find fast
    Index(index::Index),
    /// Show the recent revisions of a collection, or the earlier values of a key
    History(history::History),
    /// Keep the changes of plain keys or collections, so that a watch misses none
    KeepHistory(keep_history::KeepHistory),
    /// Put back what revisions of a collection replaced
    Undo(undo::Undo),
    /// List collections with their sizes, set a quota, or delete one
    Collection(collection::Collection),
    /// Stream the changes to plain keys or to a collection
    Watch(watch::Watch),
    /// Run a command while holding a distributed lock
    Lock(lock::Lock),
    /// Show who holds locks, and who waits for them
    Locks(locks::Locks),
    /// List, show or revoke the leases of collections
    Lease(lease::Lease),
    /// Register a service for as long as it is healthy
    Register(services::Register),
    /// Run a host's agent: Consul's API, DNS, checks and containers
    Agent(services::agent::Agent),
    /// List healthy services
    Services(services::list::Services),
    #[command(about = "List the hosts of agents, and whether they are alive")]
    Hosts(services::hosts::Hosts),
    #[command(hide = true)]
    RunUnder(child::RunUnder),
    #[command(hide = true)]
    Guard(child::Guard),
    /// Run several operations as one atomic transaction
    Txn(txn::TxnCommand),
    /// Show node and ring status; exit 8 if something needs attention
    Status(status::Status),
    /// List the members of the ring
    Members(cluster::Members),
    /// Show each node's position on the ring and its share of the replicas
    Ring(cluster::Ring),
    /// Show the partition and the replicas of a key
    Locate(locate::Locate),
    #[command(about = "Compare all replicas now, and repair those that differ")]
    Verify(verify::Verify),
    /// Make a node hand over its data and leave the ring
    Leave(leave::Leave),
    #[command(about = "Retire a node that is down for good")]
    Remove(remove::Remove),
    #[command(about = "Show or change the number of copies of each key")]
    Replicas(layout::Replicas),
    #[command(about = "Show or change the rule that chooses the nodes of each key")]
    Placement(layout::Placement),
    /// Show or finish a rolling upgrade
    Upgrade(upgrade::Upgrade),
    #[command(about = "Save one instant of the ring or a collection, or list or verify backups")]
    Backup(backup::Backup),
    #[command(about = "Load a backup into an empty ring, or one collection into a serving ring")]
    Restore(restore::Restore),
    #[command(about = "Open a ring that awaits a restore, without any data")]
    Open(restore::open::Open),
    #[command(about = "Close the ring and save its last writes, so that its standby can take over")]
    Demote(demote::Demote),
    #[command(about = "Open a standby, after its source was demoted or lost")]
    Promote(promote::Promote),
    #[command(about = "Move a collection to a higher revision, after a migration")]
    RaiseRevision(restore::RaiseRevision),
    /// Check, recover or unsecure a data directory
    Data(data::Data),
    #[command(about = "Force recovery of partitions that have lost their quorum")]
    Salvage(salvage::Salvage),
    #[command(about = "Resolve a split brain: discard this ring's data and join the other ring")]
    Dissolve(dissolve::Dissolve),
    #[command(about = "Copy all data from another ring or from etcd while both are online")]
    Copy(copy::Copy),
    #[command(about = "Write keys to a file, as JSON Lines or CSV")]
    Export(export::Export),
    #[command(about = "Write the keys of a JSON Lines, CSV, Consul or backup file to the ring")]
    Import(import::Import),
    #[command(about = "Run a throw-away node for tests, and print its address as JSON")]
    Dev(dev::Dev),
    /// Benchmark a running ring
    Bench(bench::Bench),
    #[command(about = "Create or rotate the one secret that secures a ring")]
    Secret(secret::SecretArgs),
    /// Create a CA, and issue node and client certificates
    Certs(certs::Certs),
    /// Exit 0 if the node on this machine is ready, otherwise 1
    Healthcheck(healthcheck::Healthcheck),
    #[command(about = "Manage users, tokens and permissions")]
    User(user::User),
    /// Inspect the server configuration
    Config(config::Config),
    /// Print a shell completion script
    Completions(completions::Completions),
    /// Print the version, and the commit if the build knows it
    #[command(after_help = "Examples:\n  kvnode version\n  kvnode version -o json")]
    Version,
}

/// What a command may use besides its own arguments.
pub(super) struct Invocation<'a> {
    pub(super) target: &'a ClientOptions,
    pub(super) env: &'a BTreeMap<String, String>,
    pub(super) format: Format,
    /// The `--config` that came before the command.
    pub(super) config: Option<PathBuf>,
    /// The commit that the program was built from, if it is known.
    pub(super) commit: Option<&'a str>,
    /// Runs a node in this process.
    pub(super) serve: crate::Serve,
    /// Builds the definition of the whole command line.
    pub(super) definition: fn() -> clap::Command,
}

impl Command {
    /// Whether it talks to no node, so that the flags of clients have no effect.
    pub(super) fn is_offline(&self, env: &BTreeMap<String, String>) -> bool {
        matches!(
            self,
            Command::Config(_)
                | Command::Completions(_)
                | Command::Version
                | Command::Certs(_)
                | Command::Data(_)
                | Command::Dev(_)
        ) || matches!(self, Command::User(user) if user.edits_file(env))
    }

    /// Whether it fails if the secret file cannot be read. A health check must not, or an orchestrator would
    /// stop every node.
    pub(super) fn needs_secret(&self) -> bool {
        !matches!(
            self,
            Command::Healthcheck(_)
                | Command::Config(_)
                | Command::Completions(_)
                | Command::Version
                | Command::Certs(_)
                | Command::Data(_)
                | Command::Dev(_)
                | Command::RunUnder(_)
                | Command::Guard(_)
        ) && !matches!(self, Command::Secret(secret) if secret.is_new())
    }

    /// Runs the command and prints its result. An arm with `return` does its own printing. The first argument
    /// of `block_on` says whether the command uses all cores.
    pub(super) fn run(self, invocation: Invocation<'_>) -> Result<Exit, Diagnostic> {
        let Invocation { target, env, format, config, commit, serve, definition } = invocation;
        let output = match self {
            Command::Config(c) => c.run(config)?,
            Command::User(c) => c.run(target, env)?,
            Command::Completions(c) => c.run(definition()),
            Command::Version => version::run(commit),
            Command::Certs(c) => c.run()?,
            Command::Secret(c) => c.run(target)?,
            Command::Copy(c) => block_on(true, c.run(target, format != Format::Json))??,
            Command::Export(c) => block_on(true, c.run(target, format))??,
            Command::Import(c) => block_on(true, c.run(target, format))??,
            Command::Bench(c) => block_on(true, c.run(target))??,
            Command::Healthcheck(c) => block_on(false, c.run(target))??,
            Command::Get(c) => return block_on(false, c.run(target, format))?,
            Command::Put(c) => block_on(false, c.run(target))??,
            Command::Del(c) => block_on(false, c.run(target, format))??,
            Command::Cas(c) => block_on(false, c.run(target))??,
            Command::Incr(c) => block_on(false, c.run(target))??,
            Command::Patch(c) => block_on(false, c.run(target))??,
            Command::Ttl(c) => block_on(false, c.run(target))??,
            Command::Dev(c) => return block_on(false, c.run(serve))?,
            Command::Ls(c) => return block_on(false, c.run(target, format))?,
            Command::Find(c) => return block_on(false, c.run(target, format))?,
            Command::Usage(c) => block_on(false, c.run(target, format))??,
            Command::Index(c) => block_on(false, c.run(target))??,
            Command::History(c) => block_on(false, c.run(target))??,
            Command::KeepHistory(c) => block_on(false, c.run(target))??,
            Command::Mv(c) => block_on(false, c.run(target))??,
            Command::Undo(c) => block_on(false, c.run(target))??,
            Command::Collection(c) => block_on(false, c.run(target))??,
            Command::Services(c) => block_on(false, c.run(target))??,
            Command::Hosts(c) => block_on(false, c.run(target))??,
            Command::Watch(c) => return block_on(false, c.run(target, format))?,
            Command::Lock(c) => return block_on(false, c.run(target, env))?,
            Command::Locks(c) => block_on(false, c.run(target))??,
            Command::Lease(c) => block_on(false, c.run(target))??,
            Command::Register(c) => return block_on(false, c.run(target))?,
            Command::Agent(c) => return block_on(false, c.run(target))?,
            Command::RunUnder(c) => return Err(c.run()),
            Command::Guard(c) => return block_on(false, c.run())?,
            Command::Txn(c) => block_on(false, c.run(target, env))??,
            Command::Status(c) => block_on(false, c.run(target))??,
            Command::Members(c) => block_on(false, c.run(target))??,
            Command::Ring(c) => block_on(false, c.run(target))??,
            Command::Locate(c) => block_on(false, c.run(target))??,
            Command::Leave(c) => block_on(false, c.run(target))??,
            Command::Remove(c) => block_on(false, c.run(target))??,
            Command::Verify(c) => block_on(false, c.run(target))??,
            Command::Replicas(c) => block_on(false, c.run(target))??,
            Command::Placement(c) => block_on(false, c.run(target))??,
            Command::Upgrade(c) => block_on(false, c.run(target))??,
            Command::Backup(c) => return c.run(target, format),
            Command::Restore(c) => return block_on(true, c.run(target, format, serve))?,
            Command::Open(c) => block_on(false, c.run(target, format))??,
            Command::Demote(c) => block_on(false, c.run(target, format))??,
            Command::Promote(c) => block_on(false, c.run(target, format))??,
            Command::RaiseRevision(c) => block_on(false, c.run(target))??,
            Command::Data(c) => c.run()?,
            Command::Salvage(c) => block_on(false, c.run(target))??,
            Command::Dissolve(c) => block_on(false, c.run(target))??,
        };
        print(&output, format)
    }
}
