//! `lock`: runs a command while holding a lock.
//!
//! This process renews the lock's lease. A second process, the *guard* (`crate::child`), starts the command
//! and stops it at a deadline, even if this process hangs. Each renewal moves that deadline.
//!
//! Invariant: the command's whole process tree is gone before the lock is released, and before its lease can
//! expire.

use crate::child::{Deadline, Forward, GRACE, Running};
use crate::client_error::diagnose;
use crate::lock_variables;
use crate::options::ClientOptions;
use crate::output::print_stderr;
use clap::Args;
use client::Blocker;
use config::env_value;
use errors::{Diagnostic, Exit, key_text};
use runtime::signals::StopSignals;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Run a command while holding a lock.
#[derive(Debug, Args)]
#[command(after_help = "Waits for the lock, then runs the command with a fencing token in LOCK_TOKEN.\n\
    LOCK_COLLECTION, LOCK_KEY and LOCK_LEASE name the lock and its lease, so that\n\
    'kvnode txn --holding-lock' commits only while the lock is held.\n\
    The command inherits KVNODE_TOKEN, but not KVNODE_SECRET or KVNODE_ROOT_TOKEN.\n\
    The command and all its descendants are stopped before the lock is released,\n\
    and before it can expire if it cannot be renewed (exit code 4).\n\
    Only --wait limits the wait for the lock; --timeout limits each request.\n\
    'kvnode locks' shows who holds a lock, and who waits.\n\n\
    Examples:\n  kvnode lock backup -- ./backup.sh\n  kvnode lock backup --wait 0s -- ./backup.sh\n  \
    kvnode lock nightly --ttl 30s -- sh -c 'echo $LOCK_TOKEN'")]
pub(crate) struct Lock {
    /// The lock's name
    name: String,
    /// The lock expires this long after its last renewal
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = crate::options::duration)]
    ttl: Duration,
    /// Give up with exit code 13 if the lock is not free within this time, or with
    /// 0s at once [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    wait: Option<Duration>,
    /// The collection that holds the lock; 'etcdctl lock' uses etcd
    #[arg(long, value_name = "NAME", default_value = "locks")]
    collection: String,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// When to send SIGTERM and SIGKILL if the lease is not renewed. The last tenth of the TTL is a margin for
/// scheduling delays and clock drift.
fn stop_times(expires_at: Instant, ttl: Duration) -> (Instant, Instant) {
    let kill = expires_at - ttl / 10;
    (kill - GRACE.min(ttl / 5), kill)
}

/// Waits for a stop signal if this is PID 1, which the kernel does not terminate by default. Otherwise it
/// waits forever.
async fn stopped_as_init() -> Exit {
    match (std::process::id() == 1).then(StopSignals::new) {
        Some(Ok(mut signals)) => Exit::Command(signals.next().await.exit_code()),
        Some(Err(_)) | None => std::future::pending().await,
    }
}

/// Why the command could not run to its end: the lease came too close to its end, or the lock was taken away.
#[derive(Clone, Copy, Debug)]
enum Loss {
    NotRenewed,
    Removed,
}

impl Lock {
    /// Adapts the error of acquiring the lock. An unknown outcome becomes a definite failure, because the
    /// command has not run, and a place in the queue expires with its lease.
    fn not_acquired(&self, report: Diagnostic) -> Diagnostic {
        if report.code == errors::KEY_LOCKED {
            // That code shares its exit code with a lost lock, whose command may have run in part.
            return Diagnostic { code: errors::LOCK_TAKEN, ..report };
        }
        if report.code != errors::OUTCOME_UNKNOWN {
            return report;
        }
        let message =
            format!("the lock \"{}\" was not acquired, and the command has not run", key_text(&self.name));
        Diagnostic { code: errors::NO_RESPONSE, message, fix: errors::UNAVAILABLE_FIX.to_owned(), ..report }
    }

    /// Who wants the lock: "ann@web-1, pid 4711: backup.sh". The command's arguments may hold secrets, and
    /// are left out.
    fn owner(&self, env: &BTreeMap<String, String>) -> String {
        let variable = |name| env_value(env, name).map(str::to_owned);
        let user = variable("USER").unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()));
        let host =
            Some(platform::host_name()).filter(|name| !name.is_empty()).or_else(|| variable("HOSTNAME"));
        let host = host.map(|host| format!("@{}", host.trim())).unwrap_or_default();
        let program =
            self.command.first().and_then(|program| Path::new(program).file_name()).unwrap_or_default();
        format!("{user}{host}, pid {}: {}", std::process::id(), program.display())
    }

    /// Says why the lock is not free yet. An ordinary wait is reported only to a terminal, since cron would
    /// mail every line. `is_data` means that the key in the way belongs to no lock and may never go away,
    /// which always gets a warning.
    fn explain_wait(&self, Blocker { is_data, cause, fix, .. }: &Blocker) {
        let waiting = format!("waiting for the lock \"{}\": {cause}", key_text(&self.name));
        if *is_data {
            print_stderr(format!("warning: {waiting}; {fix}"));
        } else if io::stderr().is_terminal() {
            print_stderr(format!("{waiting}{}", self.wait.map_or("; --wait TIME sets a limit", |_| "")));
        }
    }

    pub(super) async fn run(
        self,
        target: &ClientOptions,
        env: &BTreeMap<String, String>,
    ) -> Result<Exit, Diagnostic> {
        let acquire = async {
            let collection = target.connect().await?.collection(&self.collection);
            let on_wait = |blocker: &Blocker| {
                if !target.prints_json {
                    self.explain_wait(blocker);
                }
            };
            collection
                .lock_within(
                    &self.name,
                    &self.owner(env),
                    self.ttl,
                    self.wait.unwrap_or(Duration::MAX),
                    &on_wait,
                )
                .await
                .map_err(|e| self.not_acquired(diagnose(e)))
        };
        let lock = tokio::select! {
            biased;
            exit = stopped_as_init() => return Ok(exit),
            lock = acquire => lock?,
        };
        let ttl = lock.lease().ttl();
        let result = self.hold(&lock).await.and_then(|held| held.map_err(|loss| self.lost(loss, ttl)));
        match timeout_at(lock.lease().expires_at(), lock.unlock()).await {
            Ok(Ok(())) => {}
            // The error in `result` matters more than a failed release.
            _ if result.is_err() => {}
            Ok(Err(e)) => print_stderr(format!("cannot release the lock, which will expire instead: {e}")),
            Err(_) => print_stderr("cannot release the lock, which will expire instead: no node answers"),
        }
        result
    }

    /// Runs the command. No process of it is left when this returns.
    async fn hold(&self, lock: &client::Lock) -> Result<Result<Exit, Loss>, Diagnostic> {
        let lease = lock.lease();
        // If a failover has delayed renewals during the wait for the lock, the lease may be close to its end.
        // The command starts only once half of the TTL is left.
        tokio::select! {
            biased;
            _ = lease.renewed_past(Instant::now() + lease.ttl() / 2) => {}
            () = lease.lost() => return Ok(Err(Loss::NotRenewed)),
        }
        let mut expires_at = lease.expires_at();
        let (mut terminate, mut kill) = stop_times(expires_at, lease.ttl());
        let variables = lock_variables::of_lock(&self.collection, lock);
        let deadline = Some(Deadline::new(terminate, kill));
        // The command keeps the user's token, which it needs for `txn --holding-lock`.
        let mut running = Running::start(&self.command, &variables, &[], Forward::ToGroup, deadline)?;
        let loss = loop {
            tokio::select! {
                biased;
                exit = running.finish() => {
                    return Ok(if running.has_expired() { Err(Loss::NotRenewed) } else { Ok(exit) });
                }
                later = lease.renewed_past(expires_at) => {
                    expires_at = later;
                    (terminate, kill) = stop_times(expires_at, lease.ttl());
                    running.extend(Deadline::new(terminate, kill));
                }
                // The guard kills the tree at the same moment, unless it has been suspended.
                () = sleep_until(kill) => break Loss::NotRenewed,
                // The next holder may already be running, so there is no grace period.
                () = lock.lost() => break Loss::Removed,
            }
        };
        running.kill().await;
        Ok(Err(loss))
    }

    fn lost(&self, loss: Loss, ttl: Duration) -> Diagnostic {
        let message = format!("lost the lock \"{}\"; the command was stopped", key_text(&self.name));
        let (cause, fix) = match loss {
            Loss::NotRenewed => (
                format!("its lease of {} could not be renewed in time", errors::duration_text(ttl)),
                "check 'kvnode status'; a longer --ttl survives longer outages",
            ),
            Loss::Removed => (
                "its lease was revoked, its key was deleted, or the ring was recreated".to_owned(),
                "check what the command left unfinished, then run it again",
            ),
        };
        Diagnostic::new(errors::LOCK_LOST, message, cause, fix)
    }
}
