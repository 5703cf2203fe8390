//! Commits that reach the ring again after it has forgotten their ids, or after it was restored.
//!
//! Each client makes each kind of [counted call](super::effects) through a [`HoldingProxy`]. Each kind has a
//! driver of its own, so that all calls suffer a fault at once, and the ids need to be forgotten only a few
//! times.

use super::BEHIND_NAT;
use super::driver::{Driver, Language, Reply};
use super::effects::{self, Effects, Form, Space};
use super::holding_proxy::HoldingProxy;
use super::load::{self, Client, Write};
use super::lossy_proxy::Loss;
use super::site::{Site, TIMEOUT};
use harness::Res;
use harness::poll::{ensure, until};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::{Duration, Instant};

/// How long the nodes keep commit ids.
const RETENTION: Duration = Duration::from_secs(3);
/// The ring cannot tell whether a commit was applied.
const CANNOT_TELL: &str = "KV-TX-005";
/// On a busy machine, any call can outlast the retention. A step is therefore tried so many times.
const TRIES: usize = 3;
/// A node has taken in a commit after this time.
const COMMIT_READ: Duration = Duration::from_millis(300);

/// What the faults act on.
struct Stage {
    site: Site,
    proxy: HoldingProxy,
    effects: Effects,
}

impl Stage {
    fn collect(&mut self) -> Res<()> {
        self.effects.collect(&self.site)
    }

    /// Delivers the commits of these calls again, and returns the answer to the first of each.
    fn repeat(&self, keys: &[String]) -> Res<BTreeMap<String, String>> {
        Ok(self.proxy.answers(self.proxy.deliver(keys, self.site.node(0)?.client_addr())))
    }
}

struct Scenario {
    stage: Stage,
    clients: Vec<Client>,
    /// The kind of call of each client.
    writes: Vec<Write>,
    /// The cases that were not reached. They are reported after any wrong effect, which may be their cause.
    missed: Vec<String>,
}

type Fault<'a> = &'a dyn Fn(&mut Stage, &[String]) -> Res<()>;
type Expected = fn(Write, &Reply) -> bool;

fn is_done(_: Write, reply: &Reply) -> bool {
    matches!(reply, Reply::Done(_))
}

fn is_unknown(_: Write, reply: &Reply) -> bool {
    matches!(reply, Reply::Unknown(_))
}

fn is_denied(write: Write, reply: &Reply) -> bool {
    // In Python and Go, this is a function that reads nothing, and so cannot notice the block.
    let may_be_blind = write == Write::Counted(Space::Mixed, Form::OneCall);
    matches!(reply, Reply::NotApplied(_)) || (may_be_blind && is_done(write, reply))
}

fn is_not_denied(_: Write, reply: &Reply) -> bool {
    !matches!(reply, Reply::NotApplied(_))
}

impl Scenario {
    fn start(site: Site, languages: &[Language]) -> Res<Scenario> {
        let proxy = HoldingProxy::start(site.node(0)?.client_addr())?;
        let (mut clients, mut writes) = (Vec::new(), Vec::new());
        for language in languages {
            for write in Write::COUNTED.into_iter().filter(|write| write.is_possible_in(*language)) {
                let mut driver = Driver::start(*language, &proxy.endpoint(), None)?;
                if Language::ALL.contains(language) {
                    // The first calls must not use up their time while other drivers are still starting.
                    driver.expect("get other", "0")?;
                }
                clients.push(Client::new(driver));
                writes.push(write);
            }
        }
        let stage = Stage { site, proxy, effects: Effects::default() };
        Ok(Scenario { stage, clients, writes, missed: Vec::new() })
    }

    /// Has each client make a call, whose first commit suffers `loss`. Its next commit waits while `fault`
    /// runs.
    fn call(&mut self, loss: Option<Loss>, fault: Fault<'_>) -> Res<Vec<(String, Reply)>> {
        let Scenario { stage, clients, writes, .. } = self;
        let keys =
            Vec::from_iter(clients.iter().zip(&*writes).map(|(client, write)| client.next_key(*write)));
        stage.proxy.lose(loss);
        stage.proxy.hold();
        let replies = scope(|scope| {
            let callers = clients.iter_mut().zip(&*writes);
            let calls =
                Vec::from_iter(callers.map(|(client, write)| scope.spawn(|| client.write(*write, None))));
            let waiting = until("each call waits in the proxy, or has ended", TIMEOUT, || {
                let is_due = |(key, call): &(&String, &ScopedJoinHandle<'_, _>)| {
                    !stage.proxy.has_held(key) && !call.is_finished()
                };
                keys.iter().zip(&calls).find(is_due).map_or(Ok(()), |(key, _)| Err(format!("{key} runs")))
            });
            let injected = waiting.and_then(|()| fault(stage, &keys));
            stage.proxy.release();
            let replies = calls.into_iter().map(|call| call.join().unwrap_or_else(|e| resume_unwind(e)));
            let replies = replies.collect::<Res<Vec<_>>>();
            injected.and(replies)
        })?;
        Ok(keys.into_iter().zip(replies).collect())
    }

    /// Makes calls until each client has had a commit held and got the expected reply. Returns the keys of
    /// those calls. The proxy repeats each commit at once, and again after its counter was deleted.
    fn step(
        &mut self,
        name: &str,
        loss: Option<Loss>,
        fault: Fault<'_>,
        expected: Expected,
    ) -> Res<Vec<String>> {
        let mut reached: Vec<Res<String>> = vec![Err(String::new()); self.clients.len()];
        for _ in 0..TRIES {
            let began = Instant::now();
            let (calls, mut was_slow) = (self.call(loss, fault)?, false);
            for (((key, reply), write), reached) in calls.iter().zip(&self.writes).zip(&mut reached) {
                if self.stage.proxy.has_held(key) && expected(*write, reply) {
                    *reached = Ok(key.clone());
                } else if reached.is_err() {
                    was_slow |= is_unknown(*write, reply);
                    *reached = Err(format!("{name}: {key} was not held, or gave {reply:?}"));
                }
            }
            let keys = Vec::from_iter(calls.into_iter().map(|(key, _)| key));
            self.stage.repeat(&keys)?;
            self.stage.collect()?;
            self.stage.repeat(&keys)?;
            println!("{name}: {} calls in {:.1?}", keys.len(), began.elapsed());
            if !was_slow {
                break;
            }
        }
        self.missed.extend(reached.iter().filter_map(|reached| reached.clone().err()));
        Ok(reached.into_iter().flatten().collect())
    }

    /// Delivers all commits again, and checks the effects of all calls. The ring must refuse those of the
    /// calls `late`.
    fn finish(mut self, late: &[String]) -> Res<()> {
        let keys = Vec::from_iter(load::calls(&self.clients).into_iter().map(|call| call.key));
        let mut unrefused: BTreeMap<&String, String> = late.iter().map(|key| (key, String::new())).collect();
        for _ in 0..TRIES {
            self.stage.collect()?;
            let mut answers = self.stage.repeat(&keys)?;
            unrefused.retain(|key, answer| {
                *answer = answers.remove(*key).unwrap_or_default();
                !answer.contains(CANNOT_TELL)
            });
            if unrefused.is_empty() {
                break;
            }
        }
        self.stage.effects.check(&self.stage.site, &load::calls(&self.clients))?;
        self.missed.extend(unrefused.iter().map(|(key, answer)| format!("the late {key} got {answer:?}")));
        ensure(self.missed.is_empty(), || format!("cases were not reached:\n{}", self.missed.join("\n")))?;
        println!("the ring has refused the late commits of {} calls", late.len());
        Ok(())
    }
}

const NO_FAULT: Fault<'static> = &|_, _| Ok(());

fn hold_beyond_retention(languages: &[Language]) -> Res<()> {
    let mut scenario = Scenario::start(Site::start_forgetful(BEHIND_NAT, RETENTION)?, languages)?;
    let mut late = scenario.step("a lost request", Some(Loss::Request), NO_FAULT, is_done)?;
    late.extend(scenario.step("a lost response", Some(Loss::Response), NO_FAULT, is_done)?);
    // The cause of the denial ends when the counters are collected.
    late.extend(scenario.step(
        "a denial",
        None,
        &|stage, keys| effects::block(&stage.site, keys),
        is_denied,
    )?);
    let forget: Fault<'_> = &|stage, _| stage.collect().and_then(|()| stage.site.wait_ids_forgotten());
    late.extend(scenario.step("a late repetition", Some(Loss::Response), forget, is_unknown)?);
    // The collection's partition then has an id to forget. That of a plain key may have none, and may still
    // commit.
    let write_and_forget: Fault<'_> =
        &|stage, keys| effects::block(&stage.site, keys).and_then(|()| forget(stage, keys));
    scenario.step("a late first sending", None, write_and_forget, |write, reply| {
        is_unknown(write, reply)
            || (matches!(write, Write::Counted(Space::Plain, _)) && is_done(write, reply))
    })?;
    scenario.finish(&late)
}

/// Each call succeeds, is denied, and stays unknown, and the proxy delivers its commits again before and
/// after the ring has forgotten their ids.
pub(crate) fn held() -> Res<()> {
    hold_beyond_retention(&Language::WITH_COMMAND_LINE)
}

/// The same scenario must report the clients that break a rule.
pub(crate) fn wrong_clients() -> Res<()> {
    let report = hold_beyond_retention(&Language::WRONG).err().ok_or("the wrong clients have passed")?;
    println!("{report}");
    Language::WRONG.iter().try_for_each(|language| {
        let is_doubled =
            |line: &str| line.contains(&format!("/{language:?}-")) && line.contains("applied 2 times");
        ensure(report.lines().any(is_doubled), || format!("no call of {language:?} was found doubled"))
    })
}

/// A node is paused with one copy of each commit under way, and another in its sockets. The clients carry on
/// at another node, and the first one resumes when the ring has forgotten the ids.
pub(crate) fn paused() -> Res<()> {
    let site = Site::start_forgetful(BEHIND_NAT, RETENTION)?;
    let sleeper = site.node(2)?.client_addr();
    let mut scenario = Scenario::start(site, &Language::WITH_COMMAND_LINE)?;
    let deliveries = RefCell::new(Vec::new());
    let pause: Fault<'_> = &|Stage { site, proxy, .. }, keys| {
        // Without a quorum, the node cannot finish the commits that it has begun.
        [0, 1].into_iter().try_for_each(|index| site.pause(index))?;
        let begun = proxy.deliver(keys, sleeper);
        sleep(COMMIT_READ);
        site.pause(2)?;
        [0, 1].into_iter().try_for_each(|index| site.resume(index))?;
        deliveries.borrow_mut().extend([begun, proxy.deliver(keys, sleeper)]);
        Ok(())
    };
    let late = scenario.step("a paused node", None, pause, is_not_denied)?;
    scenario.step("a call during the pause", None, NO_FAULT, is_done)?;

    let Stage { site, proxy, .. } = &mut scenario.stage;
    site.wait_ids_forgotten()?;
    let deliveries = deliveries.into_inner();
    ensure(deliveries.iter().all(|delivery| delivery.unanswered() >= late.len()), || {
        "the paused node has answered a commit".to_owned()
    })?;
    site.resume(2)?;
    let answers = Vec::from_iter(deliveries.into_iter().flat_map(|delivery| proxy.answers(delivery)));
    let refused = Vec::from_iter(answers.into_iter().filter(|(_, answer)| answer.contains(CANNOT_TELL)));
    println!("the resumed node has refused {} commits as too late", refused.len());
    if refused.is_empty() {
        scenario.missed.push("no commit in the paused node was too late".to_owned());
    }
    site.wait_healthy()?;
    proxy.redirect(sleeper);
    scenario.step("a call after the pause", None, NO_FAULT, is_done)?;
    scenario.finish(&[])
}

/// A new ring at the same addresses gets a backup, and then the commits from before and after that backup.
/// Ids have their default retention, so that only the restore can make the ring refuse a commit.
pub(crate) fn restored() -> Res<()> {
    let mut scenario = Scenario::start(Site::start(BEHIND_NAT)?, &Language::WITH_COMMAND_LINE)?;
    let backup = scenario.stage.site.path("ring.backup");
    let mut late = scenario.step("a call before the backup", None, NO_FAULT, is_done)?;
    scenario.stage.site.run(&["backup", &backup])?;
    late.extend(scenario.step("a call after the backup", None, NO_FAULT, is_done)?);
    let restore: Fault<'_> = &|stage, _| {
        // The effects that the restore takes back count too.
        stage.collect()?;
        stage.site.recreate(&["--await-restore"])?;
        stage.site.restore(&backup)
    };
    late.extend(scenario.step("a call during the restore", Some(Loss::Response), restore, is_unknown)?);
    scenario.step("a call after the restore", None, NO_FAULT, is_done)?;
    scenario.finish(&late)
}
