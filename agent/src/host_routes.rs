//! Consul's routes about the instances and checks of the agent's host. Either the ring answers such a
//! request, or the agent does from its own `registrations`. A change that the agent has accepted is *pending*
//! until the agent has written it to the ring.
//!
//! Invariants:
//! 1. While the ring answers and has all registrations, it decides. A write is then in the catalog when it is
//!    acknowledged.
//! 2. Otherwise the agent answers, but only to a caller whose permissions it has seen, and never to a
//!    browser, whose origin only a node can judge.

use crate::forward::is_outage;
use crate::host::{Contact, Host};
use auth::Caller;
use bytes::Bytes;
use consul::at_agent::request::{HostRead, HostRequest, HostWrite, authorization};
use core::future::pending;
use core::time::Duration;
use errors::Diagnostic;
use http::{Request, Response};
use runtime::budget::Account;
use service::discovery::access::authorize_read;
use tokio::time::sleep;

/// How long a read waits for the ring before an outage is known. HAProxy gives a check 2 s.
const READ_PATIENCE: Duration = Duration::from_millis(500);
/// Registrations may take this fraction of the agent's memory.
const MEMORY_DIVISOR: usize = 2;

type Answer = Result<Response<Bytes>, Diagnostic>;

/// Who answers a request.
enum Responder {
    Ring(Answer),
    Agent(Caller),
}

pub(crate) struct HostCall<'a> {
    host: &'a Host,
    request: Request<Bytes>,
    account: &'a Account,
    authorization: String,
}

impl<'a> HostCall<'a> {
    pub(crate) fn new(host: &'a Host, request: Request<Bytes>, account: &'a Account) -> HostCall<'a> {
        HostCall { host, authorization: authorization(&request), request, account }
    }

    pub(crate) async fn answer(&self, decoded: HostRequest) -> Answer {
        match decoded {
            HostRequest::Read(read) => self.read(&read).await,
            HostRequest::Write(write) => self.write(&write).await,
        }
    }

    /// For a request that reads all services: its response if it fails, and `None` if the caller may make it.
    pub(crate) async fn refuse_unless_reader(&self) -> Result<Option<Response<Bytes>>, Diagnostic> {
        // Pending registrations do not matter for a permission, and the ring has no time limit here.
        match self.choose(false, pending()).await {
            Responder::Ring(answer) => {
                Ok(Some(self.observe(answer?).await).filter(|response| !response.status().is_success()))
            }
            Responder::Agent(caller) => authorize_read(&caller, None).map(|()| None),
        }
    }

    /// The caller, if the agent may answer it (invariant 2). That also needs `has_records`: the agent must
    /// know the host's instances and checks.
    async fn caller(&self) -> Option<Caller> {
        let is_browser = self.request.headers().keys().any(|name| auth::is_browser_header(name.as_str()));
        if is_browser || !self.host.has_records() {
            return None;
        }
        self.host.permissions.caller(&self.authorization).await
    }

    /// Decides who answers. The agent does if the ring `is_behind` (lacks pending registrations), fails, or
    /// has not answered when `patience` ends. A caller whom the agent may not answer is always left to the
    /// ring.
    async fn choose(&self, is_behind: bool, patience: impl Future<Output = ()>) -> Responder {
        let is_known = || self.host.permissions.get(&self.authorization).is_some();
        if (is_behind || self.host.contact() == Contact::Outage)
            && let Some(caller) = self.caller().await
        {
            return Responder::Agent(caller);
        }
        let given_up = async {
            patience.await;
            match self.caller().await {
                Some(caller) => caller,
                None => pending().await,
            }
        };
        let answer = tokio::select! {
            answer = self.host.forwarder.forward(self.request.clone(), self.account) => answer,
            caller = given_up => return Responder::Agent(caller),
        };
        // The agent takes over if it knows the caller's permissions or can learn them. A node that has
        // answered, even without a quorum, can still name them.
        if is_outage(&answer) && (answer.is_ok() || is_known()) {
            return self.caller().await.map_or(Responder::Ring(answer), Responder::Agent);
        }
        Responder::Ring(answer)
    }

    /// Learns the caller's permissions while a node answers.
    async fn observe(&self, response: Response<Bytes>) -> Response<Bytes> {
        if self.host.has_records() {
            self.host.permissions.observe(&self.authorization, response.status()).await;
        }
        response
    }

    async fn read(&self, read: &HostRead) -> Answer {
        let is_behind = self.host.registrations.lock().has_pending();
        let caller = match self.choose(is_behind, sleep(READ_PATIENCE)).await {
            Responder::Ring(answer) => return Ok(self.observe(answer?).await),
            Responder::Agent(caller) => caller,
        };
        let registry = self.host.current_registrations().registry.clone();
        let (head, body) = registry.read(read, &caller).await.into_parts();
        Ok(Response::from_parts(head, self.account.attach(body)?))
    }

    /// Has the ring or the agent apply a write, and updates the agent's own state. Apart from an update of a
    /// TTL check, a write is acknowledged only when the agent has tried to save it to its files.
    async fn write(&self, write: &HostWrite) -> Answer {
        let (host, commands) = (self.host, write.commands());
        host.scripts.check_enabled(&commands)?;
        // This keeps the host from leaving the ring until the write is recorded.
        let change = host.begin_change().await?;
        self.check_memory(write)?;
        // A write must not overtake a pending change of the same instance or check.
        let is_behind = write.subjects().iter().any(|subject| host.registrations.lock().is_pending(subject));
        let outage = host.wait_for_contact(|contact| contact == Contact::Outage);
        let response = match self.choose(is_behind, outage).await {
            Responder::Ring(Ok(response)) if response.status().is_success() => {
                host.scripts.allow(commands);
                host.registrations.lock().record(write, &self.authorization);
                drop(change);
                if !write.is_ttl_update() {
                    host.checks.refresh();
                }
                if write.has_probes() {
                    // The agent is to run these checks, so it waits until the ring has marked them as its
                    // own.
                    host.confirm_checks().await;
                }
                self.observe(response).await
            }
            Responder::Ring(answer) => return Ok(self.observe(answer?).await),
            Responder::Agent(caller) => {
                let accepted = host.current_registrations().accept(write, &caller, &self.authorization);
                drop(change);
                if let Err(refusal) = accepted {
                    return Ok(refusal.into_response().await);
                }
                host.scripts.allow(commands);
                host.follow_registrations(&host.registrations.lock());
                Response::default()
            }
        };
        if !write.is_ttl_update() {
            host.wait_until_saved().await;
        }
        Ok(response)
    }

    fn check_memory(&self, write: &HostWrite) -> Result<(), Diagnostic> {
        let bytes_max = self.host.budget.limits().memory_bytes / MEMORY_DIVISOR;
        if !write.is_registration() || self.host.registrations.lock().memory_bytes() < bytes_max {
            return Ok(());
        }
        Err(Diagnostic::new(
            errors::MEMORY_FULL,
            "the agent has no room for the registration; nothing was applied",
            format!(
                "the instances and checks of its host take {} MiB, which is half of its memory",
                bytes_max >> 20
            ),
            "deregister instances, or start the agent with a higher --max-memory",
        ))
    }
}
