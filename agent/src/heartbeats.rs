//! The heartbeats that tell the ring that the agent's host is alive (`docs/design/registry.md`). They also
//! report the results of the host's checks, and their replies bring the ring's *records*: what the registry
//! has of the host.
//!
//! The agent keeps its own *registrations*, which callers have made through it. The records normally override
//! those. But if the registry's *history* has changed, because the ring is new or a salvage has lost writes,
//! the agent writes its registrations back. During an *outage*, in which no node with a quorum answers, the
//! agent answers for its host from its own state.

use crate::host::{Contact, Host, Presence, RETRY_INTERVAL, jittered};
use crate::log::Level;
use client::Error;
use core::time::Duration;
use formats::discovery::host::{HEARTBEAT_INTERVAL, Heartbeat, HeartbeatReply};
use http::StatusCode;
use ring::RingId;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use tokio::time::{Instant, sleep, timeout};

/// The shortest pause between two heartbeats, so that a burst of results or registrations shares one.
const BATCH_TIME: Duration = Duration::from_millis(50);
/// The statuses with which a working ring refuses a heartbeat.
const REFUSALS: [StatusCode; 5] = [
    StatusCode::BAD_REQUEST,
    StatusCode::FORBIDDEN,
    StatusCode::CONFLICT,
    StatusCode::GONE,
    StatusCode::INSUFFICIENT_STORAGE,
];

/// Sends a heartbeat at each interval, and earlier when a result or a registration is to be reported.
pub(crate) async fn run(host: &Host, address: IpAddr, meta: BTreeMap<String, String>) -> ! {
    let (name, log, mut logged) = (host.name_text(), host.log, None);
    let mut confirms_history = false;
    loop {
        // The lock is held until the reply, so that no heartbeat follows the request that removes the host.
        // Once the host has left, this task only waits for the process to end.
        let mut presence = host.presence.lock().await;
        if *presence == Presence::Left {
            drop(presence);
            core::future::pending::<!>().await;
        }
        *presence = Presence::At(address);
        let heartbeat = Heartbeat { confirms_history, ..host.checks.heartbeat(address, meta.clone()) };
        // The reply may lack what is registered from now on, so both note this moment.
        host.scripts.begin_heartbeat();
        host.registrations.lock().begin_heartbeat();
        let reply = host.send(&heartbeat).await;
        // If the records contradict a registration, it was either changed at a node or lost in a salvage. A
        // salvage shows only after the registry's next write. So the reply is dropped, and one further
        // heartbeat with `confirms_history` asks the node to make such a write.
        let records = reply.as_ref().ok().and_then(|reply| reply.records.as_ref());
        confirms_history = !confirms_history
            && records.is_some_and(|ring| host.registrations.lock().is_contradicted_by(ring));
        if confirms_history {
            host.checks.refresh();
            continue;
        }
        let reply = reply.map(|reply| accept(host, reply));
        note_outcome(host, &reply);
        host.has_reported.notify_waiters();
        drop(presence);
        // Only a change of the outcome is logged.
        if logged.replace(kind_of_failure(&reply)) != logged {
            let failed = |cause: &str| {
                log(Level::Error, format!("cannot report the host {name} as alive, retrying: {cause}"))
            };
            match &reply {
                Ok(()) => log(Level::Info, format!("the host {name} is alive at {address}")),
                Err(Error::Unknown(_)) => failed("no node with a quorum answers"),
                Err(Error::Unavailable(answer)) => failed(&format!("{}: {}", answer.message, answer.cause)),
                Err(e) => failed(&e.to_string()),
            }
        }
        if reply.is_err() {
            sleep(jittered(RETRY_INTERVAL)).await;
            continue;
        }
        sleep(BATCH_TIME).await;
        let _ = timeout(HEARTBEAT_INTERVAL - BATCH_TIME, host.checks.due()).await;
    }
}

/// Adopts the checks and the records of a reply.
fn accept(host: &Host, reply: HeartbeatReply) {
    // A reply has no checks if nothing has changed since the version that the heartbeat named.
    let Some(checks) = reply.checks else { return };
    let mut registrations = host.current_registrations();
    registrations.ring_checks = checks;
    if let Some(records) = &reply.records {
        host.pin_ring(RingId(records.history.ring));
    }
    let before = registrations.registry.clone();
    // `merge` returns whether the records are from a new history.
    if registrations.merge(reply.records.as_ref()) {
        (host.log)(
            Level::Warn,
            "the ring is new or has lost data, so the agent writes its registrations back".to_owned(),
        );
        for id in before.services_missing_in(&registrations.registry) {
            let cause = "it was registered at a node, or before the agent started without its --state-dir";
            (host.log)(
                Level::Error,
                format!("register the instance \"{}\" again: {cause}", errors::abbreviate(id)),
            );
        }
    }
    host.contact.send_replace(Contact::Alive);
    // The ring's view is adopted, with one exception. If the agent has the host in maintenance and still has
    // writes pending, the ring may be new and not know that yet, so it cannot put the host back in service.
    if reply.is_out_of_service || !registrations.has_pending() || !registrations.registry.is_out_of_service()
    {
        host.set_in_service(!reply.is_out_of_service);
    }
    // The ring has just answered, so these are the checks outside an outage (`false`).
    host.scripts.forget_unused(&registrations.checks_to_run(false));
    host.follow_registrations(&registrations);
    host.checks.set_version(reply.version);
    host.request_save();
}

/// Updates what the agent knows of its name and of its contact with the ring.
fn note_outcome(host: &Host, reply: &Result<(), Error>) {
    let status = reply.as_ref().err().and_then(client::forward::http_status);
    // A conflict means that another host has this name. Other errors say nothing about the name.
    if reply.is_ok() || status == Some(StatusCode::CONFLICT) {
        host.is_name_taken.store(reply.is_err(), Ordering::Relaxed);
    }
    // Containers are not registered while this is `None`. They need not wait for more than the first
    // heartbeat.
    if host.is_in_service().borrow().is_none() {
        // The state directory may have the host in maintenance.
        let is_out_of_service = host.registrations.lock().registry.is_out_of_service();
        host.set_in_service(!is_out_of_service);
    }
    // The ring is new if the agent's client now talks to another ring than the last records came from. A new
    // ring cannot answer for the host before it has accepted a heartbeat, so its refusal counts as an outage.
    let is_new_ring =
        host.registrations.lock().history.map(|history| RingId(history.ring)) != host.own.pinned_ring();
    set_contact(
        host,
        match reply {
            Ok(()) => Contact::Alive,
            Err(_) if !is_new_ring && status.is_some_and(|status| REFUSALS.contains(&status)) => {
                Contact::Refused
            }
            Err(_) => Contact::Outage,
        },
    );
}

/// Records the outcome of the last heartbeat. When an outage begins, the agent runs the checks of its own
/// registrations.
pub(crate) fn set_contact(host: &Host, contact: Contact) {
    let mut registrations = host.registrations.lock();
    if host.contact.send_replace(contact) != contact && contact == Contact::Outage {
        registrations.outage_began = Instant::now();
        host.follow_registrations(&registrations);
        // The agent's state may now depart from the ring's, although the ring's version stays the same. So
        // the next heartbeat has to fetch all checks.
        host.checks.refresh();
    }
}

/// Identifies a failure by its message, so that it is logged only once. The cause is left out, because it
/// differs by node. It is `None` for a success, and empty if no node has given a definite answer.
fn kind_of_failure<T>(result: &Result<T, Error>) -> Option<String> {
    let error = result.as_ref().err()?;
    let answer = error.detail().filter(|_| !matches!(error, Error::Unknown(_)));
    Some(answer.map(|detail| detail.message.clone()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::HostSettings;
    use crate::scripts::Scripts;
    use bytes::Bytes;
    use client::Client;
    use consul::at_agent::request::HostRequest;
    use http::{HeaderValue, Request};
    use runtime::budget::Account;

    #[tokio::test]
    async fn a_failed_first_heartbeat_puts_the_host_in_service_unless_it_is_in_maintenance() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::builder([silent.local_addr().unwrap().to_string()]).connect_lazily().unwrap();
        for is_in_maintenance in [false, true] {
            let settings = HostSettings {
                ca_file: None,
                scripts: Scripts::default(),
                state_dir: None,
                memory_bytes: 256 << 20,
                request_bytes_max: 512 << 10,
                timeout: Duration::from_secs(1),
                log: |_, _| {},
            };
            let host = Host::new(HeaderValue::from_static("host"), client.clone(), client.clone(), settings);
            if is_in_maintenance {
                let request = Request::put("/v1/agent/maintenance?enable=true").body(Bytes::new()).unwrap();
                let Some(HostRequest::Write(write)) = HostRequest::decode(&request, &Account::default())
                else {
                    panic!("it is no write");
                };
                host.registrations.lock().record(&write, "");
            }
            note_outcome(&host, &Err(Error::CannotConnect { tried: Vec::new() }));
            assert_eq!(*host.is_in_service().borrow(), Some(!is_in_maintenance));
        }
    }
}
