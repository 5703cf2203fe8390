//! The state that the agent's routes and background tasks share.
//!
//! *Callers* are the programs that register services through the agent. A registration is *pending* until the
//! ring has accepted it, and is also saved in the state directory. *Heartbeats* tell the ring that the host
//! is alive, and how its checks are doing.

use crate::forward::Forwarder;
use crate::log::Logger;
use crate::permissions::Permissions;
use crate::registrations::Registrations;
use crate::scripts::Scripts;
use crate::state_dir::{SavedState, StateDir};
use bytes::Bytes;
use client::forward::Gateways;
use client::{Client, Error};
use core::time::Duration;
use errors::Diagnostic;
use formats::discovery::host::{
    AGENT_HEADER, AGENT_SECRET_HEADER, HEARTBEAT_INTERVAL, HEARTBEAT_PATH, Heartbeat, HeartbeatReply,
};
use http::{HeaderValue, Request};
use probe::host_checks::HostChecks;
use ring::RingId;
use runtime::budget::{Account, Budget, Class, Grant, Limits};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Mutex, Notify, RwLock, RwLockReadGuard, watch};
use tokio::time::{Instant, timeout};

/// After this long without an answer, a heartbeat goes to one more node.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a registration waits for the disk.
const SAVE_WAIT: Duration = Duration::from_secs(2);
const REPLY_BYTES_MAX: usize = 32 << 20;

/// Whether the agent has announced its host to the ring.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Starting,
    /// A heartbeat with this address was sent, so leaving has to remove the host.
    At(IpAddr),
    Left,
}

/// The outcome of the last heartbeat.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    Starting,
    Alive,
    /// The ring works, but does not accept this agent.
    Refused,
    /// No node with a quorum answers, so the agent answers for its host from its own records.
    Outage,
}

/// Spreads the retries of many agents.
pub(crate) fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..1.5))
}

fn new_secret() -> Option<HeaderValue> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).ok()?;
    format!("{:032x}", u128::from_le_bytes(bytes)).parse().ok()
}

/// How an agent is set up.
pub struct HostSettings {
    /// Checks over TLS also trust these CAs.
    pub ca_file: Option<PathBuf>,
    /// The commands that it may run.
    pub scripts: Scripts,
    /// Where the registrations outlast the process.
    pub state_dir: Option<PathBuf>,
    /// The most memory for registrations, requests and responses.
    pub memory_bytes: usize,
    /// The largest body of a request.
    pub request_bytes_max: usize,
    /// For how long a request is tried at one node after another.
    pub timeout: Duration,
    /// Its log.
    pub log: Logger,
}

/// A host, and its connections to the ring.
pub struct Host {
    pub(crate) name: HeaderValue,
    /// The value of [`AGENT_SECRET_HEADER`]. Without randomness there is none, and the ring marks no check as
    /// local (see `confirm_checks`).
    secret: Option<HeaderValue>,
    pub(crate) scripts: Scripts,
    pub(crate) log: Logger,
    pub(crate) registrations: parking_lot::Mutex<Registrations>,
    /// The memory of the registrations.
    memory: parking_lot::Mutex<Grant>,
    /// Notified when registrations may have become pending.
    pub(crate) has_changed: Notify,
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) forwarder: Forwarder,
    pub(crate) budget: Arc<Budget>,
    pub(crate) state_dir: Option<StateDir>,
    /// How often the files were asked to be written, and how many of those requests have been served.
    pub(crate) saves_requested: watch::Sender<u64>,
    pub(crate) saves_done: watch::Sender<u64>,
    /// Locked while a heartbeat is on its way, so that none follows the one that removes the host.
    pub(crate) presence: Mutex<Presence>,
    /// Notified under that lock, when a heartbeat has ended.
    pub(crate) has_reported: Notify,
    /// Also serves as a lock. A caller's change of the host holds it for reading, while `leave` and
    /// `write_back` hold it for writing, so that no change overlaps them.
    pub(crate) has_left: RwLock<bool>,
    is_in_service: watch::Sender<Option<bool>>,
    /// The client with the agent's credentials.
    pub(crate) own: Client,
    /// The client without credentials, for requests that carry a caller's token.
    pub(crate) for_callers: Client,
    pub(crate) checks: HostChecks,
    pub(crate) contact: watch::Sender<Contact>,
    /// Notified by `agent/leave`.
    pub(crate) is_leaving: Notify,
    /// The ring has said that another host has this name, and has accepted no heartbeat since.
    pub(crate) is_name_taken: AtomicBool,
}

impl Host {
    /// `own` has the agent's credentials, and `for_callers` must not.
    pub fn new(name: HeaderValue, own: Client, for_callers: Client, settings: HostSettings) -> Host {
        let HostSettings {
            ca_file,
            scripts,
            state_dir,
            memory_bytes,
            request_bytes_max,
            timeout: patience,
            log,
        } = settings;
        let budget = Arc::<Budget>::default();
        budget.set_limits(Limits {
            memory_bytes,
            is_memory_shared: false,
            saves_backups: false,
            message_bytes_max: request_bytes_max,
            operation_deadline: patience,
        });
        let forwarder = Forwarder { gateways: Gateways::new(for_callers.clone()), patience };
        let name_text = String::from_utf8_lossy(name.as_bytes()).into_owned();
        let (state_dir, saved) = state_dir.map(|path| StateDir::open(path, &name_text, log)).unzip();
        let host = Host {
            name,
            secret: new_secret(),
            scripts,
            log,
            registrations: parking_lot::Mutex::new(Registrations::new(name_text)),
            memory: parking_lot::Mutex::new(Account::of_node(&budget).grant(Class::Requests)),
            has_changed: Notify::new(),
            permissions: Permissions::new(forwarder.clone(), Arc::clone(&budget)),
            forwarder,
            budget,
            state_dir,
            saves_requested: watch::Sender::new(0),
            saves_done: watch::Sender::new(0),
            presence: Mutex::new(Presence::Starting),
            has_reported: Notify::new(),
            has_left: RwLock::new(false),
            is_in_service: watch::Sender::new(None),
            own,
            for_callers,
            checks: HostChecks::new(ca_file),
            contact: watch::Sender::new(Contact::Starting),
            is_leaving: Notify::new(),
            is_name_taken: AtomicBool::new(false),
        };
        if let Some(saved) = saved.flatten() {
            host.load(saved);
        }
        host
    }

    /// Continues from the files of an earlier process. Its scripts stay allowed, and only the nodes of its
    /// ring are accepted.
    fn load(&self, saved: SavedState) {
        let mut registrations = self.registrations.lock();
        self.scripts.allow(registrations.load(saved.registrations));
        if let Some(history) = registrations.history {
            self.pin_ring(RingId(history.ring));
        }
        for (authorization, permissions) in saved.permissions {
            self.permissions.insert(authorization, permissions);
        }
    }

    /// Whether the host's containers should be registered. It is `None` until a heartbeat has succeeded or
    /// failed.
    pub fn is_in_service(&self) -> watch::Receiver<Option<bool>> {
        self.is_in_service.subscribe()
    }

    pub(crate) fn set_in_service(&self, is_in_service: bool) {
        self.is_in_service.send_if_modified(|state| state.replace(is_in_service) != *state);
    }

    /// Marks a request as one of this agent.
    pub(crate) fn mark(&self, headers: &mut http::HeaderMap) {
        headers.insert(AGENT_HEADER, self.name.clone());
        if let Some(secret) = &self.secret {
            headers.insert(AGENT_SECRET_HEADER, secret.clone());
        }
    }

    pub(crate) async fn send(&self, heartbeat: &Heartbeat) -> Result<HeartbeatReply, Error> {
        let body = Bytes::from(serde_json::to_vec(heartbeat).expect("it has only strings as keys"));
        let mut request = Request::put(HEARTBEAT_PATH).body(body).expect("its path is valid");
        self.mark(request.headers_mut());
        let decode = |body: &[u8]| serde_json::from_slice::<HeartbeatReply>(body).ok();
        self.own.send_hedged(&request, HEDGE_DELAY, REPLY_BYTES_MAX, decode).await
    }

    /// Keeps the host from leaving while a caller changes it.
    pub(crate) async fn begin_change(&self) -> Result<RwLockReadGuard<'_, bool>, Diagnostic> {
        Some(self.has_left.read().await).filter(|has_left| !**has_left).ok_or_else(|| {
            let message = "the agent cannot act for its host; nothing was applied";
            Diagnostic::new(errors::NODE_NOT_READY, message, "the host has left", "start the agent again")
        })
    }

    /// Waits for a new heartbeat, by which the ring marks the checks registered so far as local: registered
    /// through this agent. The proof is this process's `secret`, which a restart would lose.
    pub(crate) async fn confirm_checks(&self) {
        let reported = async {
            // With the lock, no heartbeat is on its way, so the next one to end is one that began after this
            // call.
            let presence = self.presence.lock().await;
            let next = self.has_reported.notified();
            self.checks.refresh();
            drop(presence);
            next.await;
        };
        // If the ring does not answer in time, the caller is not held up any longer.
        let _ = timeout(HEARTBEAT_INTERVAL, reported).await;
    }

    /// Removes the host with its instances, and ends the agent.
    pub(crate) async fn leave(self: Arc<Host>) -> Result<(), Diagnostic> {
        let mut has_left = self.has_left.write().await;
        let mut presence = self.presence.lock().await;
        if let Presence::At(address) = *presence {
            let last = Heartbeat { is_leaving: true, ..self.checks.heartbeat(address, BTreeMap::new()) };
            self.send(&last).await.map_err(|e| {
                let message = "the agent keeps running; its instances may have been deregistered";
                Diagnostic::new(errors::OUTCOME_UNKNOWN, message, e.to_string(), "retry")
            })?;
        }
        (*presence, *has_left) = (Presence::Left, true);
        self.set_in_service(false);
        let mut none = Registrations::new(self.name_text());
        none.is_unsaved = true;
        *self.registrations.lock() = none;
        self.wait_until_saved().await;
        self.is_leaving.notify_one();
        Ok(())
    }

    pub(crate) fn name_text(&self) -> String {
        String::from_utf8_lossy(self.name.as_bytes()).into_owned()
    }

    pub(crate) fn pin_ring(&self, ring: RingId) {
        self.own.pin_ring(ring);
        self.for_callers.pin_ring(ring);
    }

    pub(crate) fn contact(&self) -> Contact {
        *self.contact.borrow()
    }

    pub(crate) async fn wait_for_contact(&self, condition: impl Fn(Contact) -> bool) {
        // It cannot fail: the host has the sender.
        let _ = self.contact.subscribe().wait_for(|contact| condition(*contact)).await;
    }

    /// Whether the agent knows the host's instances and checks well enough to answer for them. `history` is
    /// `None` while the nodes send no records.
    pub(crate) fn has_records(&self) -> bool {
        matches!(self.contact(), Contact::Alive | Contact::Outage)
            && self.registrations.lock().history.is_some()
    }

    /// The registrations, with the latest states of their checks.
    pub(crate) fn current_registrations(&self) -> parking_lot::MutexGuard<'_, Registrations> {
        let mut registrations = self.registrations.lock();
        registrations.update_states(self.checks.results(), self.contact() == Contact::Outage, Instant::now());
        registrations
    }

    /// After a change of the registrations, runs their checks, counts their memory and has the pending ones
    /// written.
    pub(crate) fn follow_registrations(&self, registrations: &Registrations) {
        let mut checks = registrations.checks_to_run(self.contact() == Contact::Outage);
        // This marks the script checks that may not run as refused.
        self.scripts.judge(&mut checks);
        self.checks.run(checks);
        self.memory.lock().force(registrations.memory_bytes());
        self.has_changed.notify_one();
    }

    /// Wakes `saver`, and returns the number that `saves_done` has once this request is served.
    pub(crate) fn request_save(&self) -> u64 {
        self.saves_requested.send_modify(|count| *count += 1);
        *self.saves_requested.borrow()
    }

    /// Waits until the files have the changes so far, unless the disk fails or is slow.
    pub(crate) async fn wait_until_saved(&self) {
        let requested = self.request_save();
        let _ = timeout(SAVE_WAIT, self.saves_done.subscribe().wait_for(|done| *done >= requested)).await;
    }
}
