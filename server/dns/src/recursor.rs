//! Asks the *recursors*, which are the resolvers of `--dns-recursor`, about the names outside the zone. It
//! keeps no answers.
//!
//! Invariant: equal questions share one lookup, and one that has failed is not repeated for a while (RFC
//! 9520). So a question that a recursor sends back to this server goes no further.

use crate::query::Query;
use crate::response::{Answer, UDP_BYTES_MAX};
use config::discovery::{RECURSORS_MAX, Recursion};
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use futures_util::FutureExt;
use hickory_proto::op::{Edns, Message};
use hickory_proto::rr::{Name, RecordType};
use net::dns::{self, Server};
use parking_lot::Mutex;
use runtime::budget::{Account, Budget, Class, Connection};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout};
use tracing::debug;

/// The time for a lookup. Stub resolvers wait for 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
/// After this long without a response, the next recursor is asked too, or the only one again.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(800);
/// How long a failure is remembered. It outlasts the lookup of another kvnode in a loop.
const FAILURE_TTL: Duration = Duration::from_secs(5);
const FAILURES_MAX: usize = 1024;
/// The most requests to recursors at a time. Further ones wait.
const SOCKETS_MAX: usize = 256;

/// What a response depends on. Names are compared without their case.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Question {
    name: Name,
    record_type: RecordType,
    dnssec_ok: bool,
    checking_disabled: bool,
}

/// The response once it has arrived, or `None` after a failure.
type Lookup = OnceCell<Option<Vec<u8>>>;

pub(crate) struct Recursors {
    settings: Recursion,
    /// The position of the recursor that has answered last, which is asked first.
    preferred: AtomicUsize,
    lookups: Mutex<HashMap<Question, Weak<Lookup>>>,
    /// Keeps the failed lookups alive, with the time of their failure.
    failures: Mutex<VecDeque<(Instant, Arc<Lookup>)>>,
    sockets: Semaphore,
    account: Account,
}

impl Recursors {
    pub(crate) fn new(settings: Recursion, budget: &Arc<Budget>) -> Recursors {
        Recursors {
            settings,
            preferred: AtomicUsize::new(0),
            lookups: Mutex::default(),
            failures: Mutex::default(),
            sockets: Semaphore::new(SOCKETS_MAX),
            account: Connection::new(budget).begin_call(),
        }
    }

    pub(crate) fn serves(&self, client: IpAddr) -> bool {
        !self.settings.recursors.is_empty() && self.settings.clients.contains(client.to_canonical())
    }

    /// Looks up a name with the flags of a client's query.
    pub(crate) async fn resolve(&self, name: &Name, record_type: RecordType, query: &Query) -> Answer {
        let question = Question {
            name: name.clone(),
            record_type,
            dnssec_ok: query.opt.is_some_and(|opt| opt.dnssec_ok),
            checking_disabled: query.header.checking_disabled,
        };
        let lookup = self.join(&question);
        let run = async {
            let response = timeout(LOOKUP_TIMEOUT, self.ask_any(&question)).await.ok().flatten();
            if response.is_none() {
                self.failures.lock().push_back((Instant::now(), Arc::clone(&lookup)));
            }
            response
        };
        // Boxed, so that the queries about the zone do not carry its size.
        let run = run.boxed();
        let response = lookup.get_or_init(|| run).await;
        // After a failure, the empty bytes decode as SERVFAIL.
        let answer = Answer::decode(response.as_deref().unwrap_or_default());
        // Only a client that has set the DO or the AD bit is told that the answer is authentic (RFC 6840,
        // section 5.8).
        let is_authentic = answer.is_authentic && (question.dnssec_ok || query.header.authentic_data);
        Answer { is_authoritative: false, is_authentic, ..answer }
    }

    /// The lookup that runs or has lately failed for this question, or else a new one.
    fn join(&self, question: &Question) -> Arc<Lookup> {
        let (mut lookups, mut failures) = (self.lookups.lock(), self.failures.lock());
        while failures.len() > FAILURES_MAX
            || failures.front().is_some_and(|(at, _)| at.elapsed() > FAILURE_TTL)
        {
            failures.pop_front();
        }
        lookups.get(question).and_then(Weak::upgrade).unwrap_or_else(|| {
            if lookups.len() == lookups.capacity() {
                lookups.retain(|_, lookup| lookup.strong_count() > 0);
            }
            let lookup = Arc::default();
            lookups.insert(question.clone(), Arc::downgrade(&lookup));
            lookup
        })
    }

    async fn ask_any(&self, question: &Question) -> Option<Vec<u8>> {
        let all = self.settings.recursors.iter().copied().enumerate();
        let turns = all.cycle().skip(self.preferred.load(Ordering::Relaxed)).take(RECURSORS_MAX);
        let mut attempts = Vec::new();
        for (position, recursor) in turns {
            attempts
                .push(self.ask(recursor, question).map(move |response| Ok((position, response?))).boxed());
        }
        let first = net::first_success::<_, io::Error>(NEXT_ATTEMPT_DELAY, attempts).await;
        let (position, response) =
            first.inspect_err(|errors| debug!(?errors, "no recursor has answered")).ok()?;
        self.preferred.store(position, Ordering::Relaxed);
        Some(response)
    }

    async fn ask(&self, address: SocketAddr, question: &Question) -> io::Result<Vec<u8>> {
        let _socket = self.sockets.acquire().await;
        let reserve = |bytes| {
            self.account.reserve(Class::Requests, bytes).map_err(|report| io::Error::other(report.message))
        };
        let response = Server { address }.ask(question.to_message(), reserve).await;
        response.map_err(|error| io::Error::other(format!("{address}: {error}")))
    }
}

impl Question {
    fn to_message(&self) -> Message {
        let mut message = dns::query(self.name.clone(), self.record_type);
        message.metadata.checking_disabled = self.checking_disabled;
        // A client that joins the lookup may ask for this bit.
        message.metadata.authentic_data = true;
        message.edns.insert(Edns::new()).set_max_payload(UDP_BYTES_MAX).set_dnssec_ok(self.dnssec_ok);
        message
    }
}
