//! The writes of all clients, and the ledgers of their outcomes.

use super::bursts;
use super::driver::{Driver, Language, Reply};
use super::effects::{self, Call, Effects, Form, Space};
use super::site::{Site, TIMEOUT};
use harness::Res;
use harness::poll::{ensure, until};
use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::{scope, sleep};
use std::time::Duration;

pub(super) const LOCK_TTL: Duration = Duration::from_secs(15);
const EVENTS: &str = "events";
/// The pause between a client's rounds of writes.
const PAUSE: Duration = Duration::from_millis(300);
/// After a fault, each client must complete so many rounds without an error.
const ROUNDS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Single,
    /// Concurrent single writes, which a library [combines](super::bursts).
    Burst,
    Transfer,
    Commit,
    /// Takes and releases a lock, and changes no key.
    Locked,
    /// A transaction whose [effects](super::effects) are counted for each call.
    Counted(Space, Form),
}

impl Write {
    pub(super) const COUNTED: [Write; 6] = [
        Write::Counted(Space::Plain, Form::Function),
        Write::Counted(Space::Plain, Form::OneCall),
        Write::Counted(Space::Collection, Form::Function),
        Write::Counted(Space::Collection, Form::OneCall),
        Write::Counted(Space::Mixed, Form::Function),
        Write::Counted(Space::Mixed, Form::OneCall),
    ];
    /// Those whose calls all add to one key.
    const SUMMED: [Write; 3] = [Write::Single, Write::Transfer, Write::Commit];

    /// These, and the counted ones.
    pub(super) fn counted_and(others: &[Write]) -> Vec<Write> {
        [others, &Write::COUNTED].concat()
    }

    /// Those that change a key.
    pub(super) fn all() -> Vec<Write> {
        Write::counted_and(&[&Write::SUMMED[..], &[Write::Burst]].concat())
    }

    /// Whether it has no commit id, so that a lost message leaves its outcome unknown.
    pub(super) fn is_single(self) -> bool {
        matches!(self, Write::Single | Write::Burst)
    }

    pub(super) fn is_possible_in(self, language: Language) -> bool {
        Language::ALL.contains(&language) || matches!(self, Write::Counted(_, Form::OneCall))
    }
}

pub(super) struct Client {
    pub(super) driver: Driver,
    /// A part of its keys. Clients that make the same kind of write need different names.
    pub(super) name: String,
    /// How long the function of a counted transaction takes.
    pub(super) function_time: Duration,
    /// The key from which its transfers take. If clients share it, a transfer may give up after many
    /// conflicts.
    pub(super) source: String,
    ledger: Vec<(Write, Reply)>,
    /// How many events its watch has delivered, if it has one.
    events_seen: Option<usize>,
}

impl Client {
    pub(super) fn new(driver: Driver) -> Client {
        Client {
            name: format!("{:?}", driver.language),
            function_time: Duration::ZERO,
            source: format!("source-{:?}", driver.language),
            driver,
            ledger: Vec::new(),
            events_seen: None,
        }
    }

    pub(super) fn all(site: &Site, endpoints: impl Fn(Language) -> String) -> Res<Vec<Client>> {
        let start = |language| Driver::start(language, &endpoints(language), site.credential());
        Language::ALL.into_iter().map(|language| start(language).map(Client::new)).collect()
    }

    /// Call it before the first load.
    pub(super) fn watch_and_lock(&mut self) -> Res<()> {
        self.events_seen = Some(0);
        self.driver.expect(&format!("watch {EVENTS}"), "")?;
        self.driver.expect(&format!("lock {:?} {}", self.driver.language, LOCK_TTL.as_secs()), "")
    }

    /// The key that counts its writes of this kind, or the prefix of such keys.
    pub(super) fn key(&self, write: Write) -> String {
        if let Write::Counted(space, form) = write {
            return effects::prefix(&self.name, space, form);
        }
        format!("{}-{write:?}", self.name)
    }

    /// The key of the write with this place in the ledger.
    fn key_at(&self, write: Write, index: usize) -> String {
        format!("{}/{index:06}", self.key(write))
    }

    /// The key that only its next write has.
    pub(super) fn next_key(&self, write: Write) -> String {
        self.key_at(write, self.ledger.len())
    }

    pub(super) fn write(&mut self, write: Write, cancel_after: Option<Duration>) -> Res<Reply> {
        let (source, key) = (&self.source, self.key(write));
        let command = match write {
            Write::Single => format!("add {key}"),
            Write::Burst => format!("burst {} {}", self.next_key(write), bursts::CALLS),
            Write::Transfer => format!("transfer {source} {key}"),
            Write::Commit => format!("commit {source} {key} {}", self.next_key(write)),
            Write::Locked => format!("locked {key}"),
            Write::Counted(space, form) => {
                format!("count {space:?} {form:?} {} {}", self.next_key(write), self.function_time.as_secs())
            }
        };
        let cancel = cancel_after.map(|delay| format!("cancel {} ", delay.as_micros()));
        let reply = self.driver.ask_slow(&(cancel.unwrap_or_default() + &command), self.function_time)?;
        let reply = if write == Write::Burst { bursts::summarize(reply) } else { reply };
        self.ledger.push((write, reply.clone()));
        Ok(reply)
    }

    pub(super) fn check_only_single_writes_failed(&self) -> Res<()> {
        let is_excused = |(write, reply): &(Write, Reply)| {
            matches!(reply, Reply::Done(_)) || (write.is_single() && matches!(reply, Reply::Unknown(_)))
        };
        self.ledger.iter().find(|entry| !is_excused(entry)).map_or(Ok(()), |entry| Err(format!("{entry:?}")))
    }

    /// Returns whether all writes have succeeded.
    fn round(&mut self, writes: &[Write], events: usize) -> Res<bool> {
        while let Some(seen) = self.events_seen.filter(|seen| *seen < events) {
            self.driver.expect("next", &format!("event{seen}"))?;
            self.events_seen = Some(seen + 1);
        }
        let replies = writes.iter().map(|write| self.write(*write, None)).collect::<Res<Vec<_>>>()?;
        Ok(replies.iter().all(|reply| matches!(reply, Reply::Done(_))))
    }
}

/// Runs a step for all clients at once, and reports the failure of each.
pub(super) fn each(clients: &mut [Client], step: impl Fn(&mut Client) -> Res<()> + Sync) -> Res<()> {
    let run =
        |client: &mut Client| step(client).err().map(|why| format!("{:?}: {why}", client.driver.language));
    let failures: Vec<String> = scope(|scope| {
        let threads: Vec<_> = clients.iter_mut().map(|client| scope.spawn(|| run(client))).collect();
        threads.into_iter().filter_map(|thread| thread.join().unwrap_or_else(|e| resume_unwind(e))).collect()
    });
    ensure(failures.is_empty(), || failures.join("\n"))
}

/// Clients that keep writing.
pub(super) struct Load {
    /// The rounds without an error, by language.
    rounds: Vec<(Language, AtomicUsize)>,
    events: AtomicUsize,
    has_ended: AtomicBool,
}

impl Load {
    /// Waits until every client has seen a new event, and has completed some more rounds.
    pub(super) fn advance(&self, site: &Site) -> Res<()> {
        let key = format!("event{}", self.events.load(SeqCst));
        until("the event is written", TIMEOUT, || {
            let written = site.run(&["put", &key, "new", "--if-absent", "--collection", EVENTS]);
            written.or_else(|why| if why.contains("KV-CON-001") { Ok(why) } else { Err(why) })
        })?;
        self.events.fetch_add(1, SeqCst);
        let goals: Vec<usize> = self.rounds.iter().map(|(_, rounds)| rounds.load(SeqCst) + ROUNDS).collect();
        self.rounds.iter().zip(goals).try_for_each(|((language, rounds), goal)| {
            until("the clients carry on", TIMEOUT, || {
                ensure(rounds.load(SeqCst) >= goal || self.has_ended.load(SeqCst), || {
                    format!("{language:?} is stuck")
                })
            })
        })?;
        ensure(!self.has_ended.load(SeqCst), || "a client has failed".to_owned())
    }

    fn run(&self, client: &mut Client, writes: &[Write]) -> Res<()> {
        let own = self.rounds.iter().find(|(language, _)| *language == client.driver.language);
        let (_, rounds) = own.expect("every client has a counter");
        while !self.has_ended.load(SeqCst) {
            let round = client.round(writes, self.events.load(SeqCst));
            let is_clean = round.inspect_err(|_| self.has_ended.store(true, SeqCst))?;
            rounds.fetch_add(usize::from(is_clean), SeqCst);
            sleep(PAUSE);
        }
        Ok(())
    }
}

/// Has the clients repeat these writes for as long as `faults` runs.
pub(super) fn during(
    clients: &mut [Client],
    writes: &[Write],
    faults: impl FnOnce(&Load) -> Res<()>,
) -> Res<()> {
    let load = Load {
        rounds: clients.iter().map(|client| (client.driver.language, AtomicUsize::new(0))).collect(),
        events: AtomicUsize::new(clients.iter().find_map(|client| client.events_seen).unwrap_or(0)),
        has_ended: AtomicBool::new(false),
    };
    let result = scope(|scope| {
        let writers = scope.spawn(|| each(clients, |client| load.run(client, writes)));
        let injected = faults(&load);
        load.has_ended.store(true, SeqCst);
        writers.join().unwrap_or_else(|e| resume_unwind(e)).and(injected)
    });
    result.map_err(|why| {
        let last = clients
            .iter()
            .map(|client| format!("\n{:?}: {:?}", client.driver.language, client.ledger.last()));
        format!("{why}; the last writes:{}", last.collect::<String>())
    })
}

/// The counted calls of these clients.
pub(super) fn calls(clients: &[Client]) -> Vec<Call> {
    let mut calls = Vec::new();
    for client in clients {
        for (index, (write, reply)) in client.ledger.iter().enumerate() {
            if let Write::Counted(space, _) = *write {
                calls.push(Call { key: client.key_at(*write, index), space, reply: reply.clone() });
            }
        }
    }
    calls
}

/// Compares the ring's keys with the outcomes that the clients have reported.
pub(super) fn check_ledgers(site: &Site, clients: &[Client]) -> Res<()> {
    Effects::default().check(site, &calls(clients))?;
    let summed = clients.iter().flat_map(|client| Write::SUMMED.map(|write| (client, write)));
    // One snapshot, because a write with an unknown outcome may still be applied.
    let listing = site.run(&["ls", "", "--values", "--snapshot"])?;
    let value = |key: &str| {
        let text = listing.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('\t'));
        text.unwrap_or("0").parse::<i64>().map_err(|e| format!("{key}: {e}"))
    };
    for client in clients {
        let sent = client.ledger.iter().enumerate().filter(|(_, (write, _))| *write == Write::Burst);
        let sent = sent.map(|(index, (write, reply))| (client.key_at(*write, index), reply));
        println!("{}: {}", client.key(Write::Burst), bursts::check(sent, value)?);
    }
    let sources: BTreeSet<&str> = clients.iter().map(|client| client.source.as_str()).collect();
    let mut total = sources.into_iter().map(value).sum::<Res<i64>>()?;
    for (client, write) in summed {
        let count = |is_kind: fn(&Reply) -> bool| {
            client.ledger.iter().map(|(kind, reply)| i64::from(*kind == write && is_kind(reply))).sum::<i64>()
        };
        let (done, unknown) =
            (count(|r| matches!(r, Reply::Done(_))), count(|r| matches!(r, Reply::Unknown(_))));
        let (key, applied) = (client.key(write), value(&client.key(write))?);
        let outcomes = format!("{key}: {applied} applied, {done} acknowledged, {unknown} unknown");
        println!("{outcomes}");
        ensure((done..=done + unknown).contains(&applied), || outcomes)?;
        total += if write == Write::Single { 0 } else { applied };
    }
    ensure(total == 0, || format!("the transfers add up to {total}"))
}
