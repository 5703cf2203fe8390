//! Sends the *pending* registrations to the ring: those that the agent has accepted by itself, as during an
//! outage. Each goes with the permissions of its caller. To *settle* one ends that state, so that the ring's
//! record prevails again.
//!
//! Invariant: no caller changes the host while such a request is on its way, so it overwrites nothing newer.

use crate::forward::{is_outage, with_authorization};
use crate::host::{Contact, Host, RETRY_INTERVAL, jittered};
use crate::log::Level;
use crate::registrations::pending::PendingWrite;
use consul::at_agent::definition::Subject;
use core::time::Duration;
use errors::abbreviate;
use futures_util::future::join_all;
use http::StatusCode;
use runtime::budget::Account;
use tokio::time::{Instant, sleep, timeout};

/// The pause before a request is repeated that the ring has refused. Its user may be restored later, or
/// memory may be freed.
const REFUSAL_PAUSE: Duration = Duration::from_secs(6);

/// Sends what is pending whenever the ring answers, and otherwise waits for a change or for the next retry.
pub(crate) async fn run(host: &Host) -> ! {
    loop {
        host.wait_for_contact(|contact| contact == Contact::Alive).await;
        tokio::select! {
            biased;
            () = host.wait_for_contact(|contact| contact != Contact::Alive) => continue,
            () = send_all_due(host) => {}
        }
        if host.registrations.lock().has_pending() {
            let _ = timeout(RETRY_INTERVAL, host.has_changed.notified()).await;
        } else {
            host.has_changed.notified().await;
        }
    }
}

async fn send_all_due(host: &Host) {
    let mut has_sent = false;
    while !host.registrations.lock().next_writes(Instant::now()).is_empty() {
        // Callers' writes share this lock, so it keeps them out until the ring has answered (see the
        // invariant). A host that leaves empties the registrations under it, so nothing is sent afterwards.
        let has_left = host.has_left.write().await;
        let writes = host.current_registrations().next_writes(Instant::now());
        let answered = join_all(writes.iter().map(|write| send(host, write))).await;
        drop(has_left);
        has_sent = true;
        if answered.contains(&false) {
            sleep(jittered(RETRY_INTERVAL)).await;
        }
    }
    if has_sent && !host.registrations.lock().has_pending() {
        (host.log)(Level::Info, "the ring has all registrations of the agent".to_owned());
        host.checks.refresh();
    }
}

/// Returns false if the ring is busy or does not answer.
async fn send(host: &Host, write: &PendingWrite) -> bool {
    let request =
        write.definition.request().and_then(|request| with_authorization(request, &write.authorization));
    // The request comes from a damaged file, and can never be sent.
    let Some(mut request) = request else {
        host.registrations.lock().settle(write);
        return true;
    };
    host.mark(request.headers_mut());
    let result = host.forwarder.forward(request, &Account::of_node(&host.budget)).await;
    let (false, Ok(response)) = (is_outage(&result), result) else { return false };
    let (status, mut registrations) = (response.status(), host.registrations.lock());
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        return false;
    }
    let report = |consequence: &str| {
        let name = match &write.subjects[0] {
            Subject::Service(id) => format!("instance \"{}\"", abbreviate(id)),
            Subject::Check(id) | Subject::TtlState(id) => format!("check \"{}\"", abbreviate(id)),
        };
        let cause =
            Vec::from_iter(String::from_utf8_lossy(response.body()).lines().map(str::trim)).join("; ");
        (host.log)(Level::Error, format!("cannot write the {name} back, {consequence}: {cause}"));
    };
    // A refused write is given up only if the ring has a version of its own. Otherwise that would lose the
    // registration, so it is repeated later, and only its first failure is logged.
    if status.is_success() {
        registrations.settle(write);
    } else if status.is_client_error() && registrations.is_in_ring(write) {
        report("so it stays as the ring has it");
        registrations.settle(write);
        host.checks.refresh();
    } else if registrations.postpone(write, Instant::now() + jittered(REFUSAL_PAUSE)) {
        report("retrying");
    }
    true
}
