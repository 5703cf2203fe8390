//! Asks recursive resolvers about the names outside the zone. It keeps no answers.
//!
//! Invariants:
//! 1. A response counts only if it comes from the recursor, and repeats the random id and the question (RFC 5452).
//! 2. Equal questions share one lookup, and one that has failed is not repeated for a while (RFC 9520). So a question that a
//!    recursor sends back to this server goes no further.

use crate::framing::{framed, read_message};
use crate::query::Query;
use crate::response::{Answer, UDP_BYTES_MAX};
use config::discovery::{RECURSORS_MAX, Recursion};
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use futures_util::FutureExt;
use hickory_proto::op::{self, Edns, Header, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use parking_lot::Mutex;
use runtime::budget::{Account, Budget, Connection};
use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use tokio::io::AsyncWriteExt;
use tokio::net::UdpSocket;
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
/// Further attempts wait.
const SOCKETS_MAX: usize = 256;
/// Some servers exceed the size that the query allows.
const DATAGRAM_BYTES_MAX: usize = 4096;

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
    /// The position of the one that has answered last.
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
        Answer { is_authoritative: false, ..Answer::decode(response.as_deref().unwrap_or_default()) }
    }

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

    /// Asks over UDP, and over TCP if the response does not fit.
    async fn ask(&self, recursor: SocketAddr, question: &Question) -> io::Result<Vec<u8>> {
        let _socket = self.sockets.acquire().await;
        let query = question.to_message()?;
        let (mut header, mut response) = over_udp(recursor, &query).await?;
        if header.truncation {
            let mut stream = net::connect_any(&[recursor]).await?;
            stream.write_all(&framed(&encode(&query)?).unwrap_or_default()).await?;
            response = read_message(&self.account, &mut stream).await?;
            header = header_if_answers(&query, &response).ok_or(io::ErrorKind::InvalidData)?;
        }
        if [ResponseCode::NoError, ResponseCode::NXDomain].contains(&header.response_code) {
            return Ok(response);
        }
        Err(io::Error::other(format!("{recursor} answers {}", header.response_code)))
    }
}

impl Question {
    fn to_message(&self) -> io::Result<Message> {
        let mut id = [0; 2];
        getrandom::fill(&mut id).map_err(|e| io::Error::other(e.to_string()))?;
        let mut message = Message::new(u16::from_be_bytes(id), MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.metadata.checking_disabled = self.checking_disabled;
        message.add_query(op::Query::query(self.name.clone(), self.record_type));
        message.edns.insert(Edns::new()).set_max_payload(UDP_BYTES_MAX).set_dnssec_ok(self.dnssec_ok);
        Ok(message)
    }
}

fn encode(query: &Message) -> io::Result<Vec<u8>> {
    query.to_vec().map_err(|e| io::Error::other(e.to_string()))
}

/// Each query has its own socket, and so a random port.
async fn over_udp(recursor: SocketAddr, query: &Message) -> io::Result<(Header, Vec<u8>)> {
    let any: IpAddr =
        if recursor.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(recursor).await?;
    socket.send(&encode(query)?).await?;
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(header) = header_if_answers(query, &buffer[..length]) {
            buffer.truncate(length);
            return Ok((header, buffer));
        }
    }
}

/// It reads no record, because truncation may have cut one.
fn header_if_answers(query: &Message, response: &[u8]) -> Option<Header> {
    let mut decoder = BinDecoder::new(response);
    let header = Header::read(&mut decoder).ok()?;
    let is_response = header.id == query.id && header.message_type == MessageType::Response;
    (is_response && query.queries == [op::Query::read(&mut decoder).ok()?]).then_some(header)
}
