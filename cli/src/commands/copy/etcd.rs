//! `copy --from etcd://`: moves a live etcd into the collection that a ring serves to etcd's clients.
//!
//! The copy reads the source at one revision, and then applies its changes from a watch. The *cut-over* is
//! the last step, after which clients can move. It drains that watch, compares both ends, and compacts the
//! destination at a revision above the source's.
//!
//! Invariants:
//! 1. After the first pass, the destination equals the source at some revision whenever no batch is being
//!    written.
//! 2. A change of the destination that this command did not make ends the copy.
//! 3. Keys at the destination are replaced or deleted in the first pass only with `--overwrite`.
//! 4. Success is reported only after every key, value and lease attachment has been compared at both ends.

mod changes;
mod compare;
mod connection;
mod destination;
mod diagnostics;
mod key_space;
mod leases;
mod mirror;
mod pager;

use super::rings;
use crate::input::usage;
use crate::left_behind;
use crate::options::ClientOptions;
use crate::output::{Output, print_stderr, rows_of};
use clap::Args;
use connection::{Connection, Login};
use diagnostics::diverged;
use errors::{Diagnostic, count_text};
use mirror::{Mirror, Report};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, interval};

pub(super) const SCHEME: &str = "etcd://";
const PORT: u16 = 2379;
/// How often a copy that follows looks for new and ended leases, and how often it reports its position.
const LEASE_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The flags that apply only if the source is etcd.
#[derive(Clone, Debug, Default, PartialEq, Args)]
#[command(next_help_heading = "From etcd")]
pub(super) struct EtcdFlags {
    /// Keep applying the source's changes until Ctrl-C or SIGTERM, then cut over
    #[arg(long)]
    follow: bool,
    /// CA certificate (PEM) of the source; turns on TLS for it
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<PathBuf>,
    /// Client certificate (PEM) for the source
    #[arg(long, value_name = "FILE", requires_all = ["from_ca_file", "from_key_file"])]
    from_cert_file: Option<PathBuf>,
    /// Private key (PEM) of that certificate
    #[arg(long, value_name = "FILE", requires = "from_cert_file")]
    from_key_file: Option<PathBuf>,
    /// User at the source, who must be allowed to read all keys
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File with that user's password; '-' is stdin
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
    /// Fail unless the destination serves etcd's API from this collection [default: whichever it serves to
    /// this user and address]
    #[arg(long, value_name = "NAME")]
    to_collection: Option<String>,
}

/// Parses the address after [`SCHEME`], and returns it with that scheme and a port.
pub(super) fn endpoint(address: &str) -> Result<String, String> {
    if address.contains('@') {
        return Err("pass the login with --from-user and --from-password-file".to_owned());
    }
    config::host(address.trim_end_matches('/'), PORT).map(|host| format!("{SCHEME}{host}"))
}

impl EtcdFlags {
    /// Copies from the etcd at `from` to the ring at `to`, and cuts over: at once, or with `--follow` at a
    /// signal.
    pub(super) async fn run(
        &self,
        from: &[String],
        to: &[String],
        overwrites: bool,
        target: &ClientOptions,
        is_human_readable: bool,
    ) -> Result<Output, Diagnostic> {
        let began = Instant::now();
        let source = self.connect(from, target).await?;
        let ring = rings::connect(to, target).await?;
        // This call makes sure that the destination is a ring, and not etcd. A denial shows that too, and the
        // copy needs no permission for the call.
        match rings::ring_of(&ring, "to").await {
            Err(e) if e.code != errors::PERMISSION_DENIED => return Err(e),
            Ok(_) | Err(_) => {}
        }
        let destination = Connection::new(ring.clone(), "destination", None, target.timeout());
        let (from, to) = (source.header().await?.cluster_id, destination.header().await?.cluster_id);
        if from == to {
            let cause = format!("both addresses belong to the cluster {from:x}");
            let fix = "pass the address of etcd with --from";
            return Err(usage("a ring cannot be copied into itself", cause, fix));
        }
        let options = mirror::Options { overwrites, shows_progress: is_human_readable };
        let collection = key_space::find(&ring, &destination, self.to_collection.as_deref()).await?;
        let copy = async {
            let mut mirror = Mirror::start(source, destination, &collection, options).await?;
            match self.follow {
                true => follow(&mut mirror, is_human_readable).await,
                false => mirror.cut_over().await,
            }
        };
        let report = match copy.await {
            Ok(report) => report,
            Err(why) => return Err(key_space::explain_full(&ring, &collection, why).await),
        };
        let mut output = output(&report, (format!("{from:x}"), format!("{to:x}")), began.elapsed());
        output.json["collection"] = json!(collection);
        let has_login = self.from_user.is_some() || self.from_cert_file.is_some();
        let note = "left out any users and roles of etcd; add them with 'kvnode user' or etcdctl";
        left_behind::report(&mut output, has_login.then(|| note.to_owned()));
        Ok(output)
    }

    /// The source gets neither the token nor the certificate that are meant for the destination.
    async fn connect(&self, endpoints: &[String], target: &ClientOptions) -> Result<Connection, Diagnostic> {
        let timeout = target.timeout();
        let files = tls::Files {
            ca: self.from_ca_file.clone(),
            certificate: self.from_cert_file.clone(),
            key: self.from_key_file.clone(),
        };
        let login = match (&self.from_user, &self.from_password_file) {
            (Some(user), Some(file)) => {
                Some(Login::new(user, crate::input::read_text(file)?.trim_end_matches(['\r', '\n'])))
            }
            _ => None,
        };
        let addresses = endpoints.iter().map(|endpoint| endpoint.trim_start_matches(SCHEME));
        let builder = client::Client::builder(addresses)
            .deadline(timeout)
            .wait_for_transfers(target.timeout.is_none())
            .files(files)
            .route_to_leader(false);
        let client = builder.connect().await.map_err(|e| connection::unanswered(connection::SOURCE, e))?;
        Ok(Connection::new(client, connection::SOURCE, login, timeout))
    }
}

/// Applies the source's changes until a signal arrives, and then cuts over.
async fn follow(mirror: &mut Mirror, is_human_readable: bool) -> Result<Report, Diagnostic> {
    let mut signals = crate::process::stop_signals()?;
    let say = |text: String, json| if is_human_readable { print_stderr(text) } else { print_stderr(json) };
    let mut reported = (mirror.applied(), Instant::now());
    say(
        format!(
            "following from revision {}. To cut over, stop the source's writers, then press Ctrl-C",
            reported.0
        ),
        json!({ "state": "following", "source_revision": reported.0 }),
    );
    let mut ticks = interval(LEASE_INTERVAL);
    loop {
        tokio::select! {
            _ = signals.next() => break,
            events = mirror.next_events() => mirror.apply(events?).await?,
            _ = ticks.tick() => {
                let (behind, applied) = (mirror.maintain().await?, mirror.applied());
                // However long that took, the watch gets a full interval.
                ticks.reset();
                if applied != reported.0 && reported.1.elapsed() >= REPORT_INTERVAL {
                    reported = (applied, Instant::now());
                    let json = json!({ "state": "following", "source_revision": applied, "behind": behind });
                    say(format!("at revision {applied}, {behind} behind the source"), json);
                }
            }
        }
    }
    say("cutting over: draining and verifying".to_owned(), json!({ "state": "cutting_over" }));
    tokio::select! {
        report = mirror.cut_over() => report,
        _ = signals.next() => Err(diverged("the cut-over was interrupted", "a second signal arrived".to_owned())),
    }
}

/// `copied`, `skipped` and `removed` count the keys of the first pass, and `changed` the events after it. The
/// copy is *settled* if only the end of leases changed the source during the cut-over.
fn output(report: &Report, (from, to): (String, String), took: Duration) -> Output {
    let Report { copied, skipped, removed, changed, verified, leases, source_revision, revision, is_settled } =
        *report;
    let mut warnings = Vec::new();
    if !is_settled {
        warnings.push(
            "the source is still being written: stop its clients and run the copy again with --overwrite"
                .to_owned(),
        );
    }
    let plain = format!(
        "copied {copied}, skipped {skipped} that had the same value, removed {removed}, applied {changed} later changes; \
         leases: {leases}\nverified {}; the revision is {revision}, and the source's {source_revision}",
        count_text(verified, "key")
    );
    let json = json!({
        "from": from, "to": to, "copied": copied, "skipped": skipped, "removed": removed, "changed": changed,
        "verified": verified, "leases": leases, "source_revision": source_revision, "revision": revision,
        "settled": is_settled, "seconds": took.as_secs_f64(), "warnings": warnings,
    });
    let table = rows_of(&["WHAT", "KEYS"], &json, &["copied", "skipped", "changed", "removed", "verified"]);
    let output = Output::new(plain, json, table).with_findings(warnings);
    Output { has_changed: true, ..output }
}
