//! A client of Consul's locks: it creates a session, takes a lock, writes under it, and releases, destroys or
//! abandons it.

use super::checker::{Hold, LockHistory};
use super::port::{CallFailed, Port};
use crate::rng::SimRng;
use consul_keys::attempt::{self, Attempted};
use consul_keys::draft::{Content, Draft, Operation, Verb};
use consul_keys::layout::{self, Behavior, Records, Session, SessionRecord};
use consul_keys::{direct, sessions};
use core::cell::{RefCell, RefMut};
use core::time::Duration;
use std::rc::Rc;
use store::collection::KeyRange;
use store::{Key, Value};

const LOCKS: u64 = 2;
/// Attempts to lock with one session.
const TRIES_MAX: usize = 6;

pub(super) struct Contender {
    pub(super) port: Rc<Port>,
    pub(super) draw: SimRng,
    pub(super) history: Rc<RefCell<LockHistory>>,
}

impl Contender {
    pub(super) async fn run(mut self) {
        loop {
            if self.use_one_session().await.is_err() {
                self.port.pause.set(self.draw.millis(50, 500));
            }
        }
    }

    async fn use_one_session(&mut self) -> Result<(), CallFailed> {
        let (id, mut renewed_at) = (self.port.unique().to_string(), self.port.now.get());
        let behavior = if self.draw.chance(500) { Behavior::Release } else { Behavior::Delete };
        let lock_delay_ns = if self.draw.chance(500) { 0 } else { self.draw.between(1, 3_000_000_000) };
        let (record, ttl) = (
            SessionRecord { behavior, lock_delay_ns, ..SessionRecord::default() },
            self.draw.millis(1000, 2000),
        );
        sessions::create(&*self.port, &id, record, Some(ttl)).await?;
        let Some(session) = self.session(&id, 0).await? else { return Ok(()) };
        let key = Key::new(format!("lock-{}", self.draw.below(LOCKS)).as_bytes());
        for _ in 0..TRIES_MAX {
            let lock = Operation { key: key.clone(), verb: Verb::Lock(self.content(), id.clone()) };
            if let Some(revision) = self.transact(&[lock]).await? {
                let hold = Hold {
                    key: key.clone(),
                    revision,
                    behavior,
                    ttl,
                    lock_delay: Duration::from_nanos(lock_delay_ns),
                    acquired_at: self.port.now.get(),
                    renewed_at,
                    released_at: None,
                    destroyed_at: None,
                    fenced_write: 0,
                    left_behind: None,
                };
                self.history.borrow_mut().holds.insert(id, hold);
                self.work(&session, &key).await;
                return self.give_up(&session, key).await;
            }
            // Locks are advisory: anybody may write the key, and that must not free it.
            let set = Operation { key: key.clone(), verb: Verb::Set(self.content()) };
            if self.draw.chance(100) && direct::write(&*self.port, &set).await?.is_none() {
                self.transact(&[set]).await?;
            }
            renewed_at = self.port.now.get();
            if !sessions::renew(&*self.port, &session).await? {
                break;
            }
            self.port.pause.set(self.draw.millis(0, 400));
        }
        Ok(())
    }

    /// Renews the session and writes as Vault does, whatever the answers are. At times it stalls for longer
    /// than the session lasts.
    async fn work(&mut self, session: &Session, key: &Key) {
        for _ in 0..self.draw.below(4) {
            let began = self.port.now.get();
            if let Ok(true) = sessions::renew(&*self.port, session).await {
                self.hold(session).renewed_at = began;
            }
            let pause_ms_max = if self.draw.chance(100) { 8000 } else { 300 };
            self.port.pause.set(self.draw.millis(0, pause_ms_max));
            let fence = Operation { key: key.clone(), verb: Verb::CheckSession(session.id.clone()) };
            let write = Operation { key: Key::new(b"data"), verb: Verb::Set(self.content()) };
            if let Ok(Some(revision)) = self.transact(&[fence, write]).await {
                self.hold(session).fenced_write = revision;
            }
        }
    }

    async fn give_up(&mut self, session: &Session, key: Key) -> Result<(), CallFailed> {
        match self.draw.below(5) {
            0 | 1 => {
                self.hold(session).released_at = Some(self.port.now.get());
                self.transact(&[Operation { key, verb: Verb::Unlock(self.content(), session.id.clone()) }])
                    .await?;
            }
            2 | 3 => {
                self.hold(session).destroyed_at = Some(self.port.now.get());
                sessions::destroy(&*self.port, session).await?;
                let page = self.port.read(layout::key_span(&key), 0).await?;
                self.hold(session).left_behind =
                    Records::group(page.items).get(&key).and_then(Records::entry);
            }
            // The session expires.
            _ => {}
        }
        Ok(())
    }

    /// Makes one attempt of operations whose last one writes, and returns their revision if they were
    /// applied.
    async fn transact(&self, operations: &[Operation]) -> Result<Option<u64>, CallFailed> {
        let page = self.port.read(layout::tree_span(&Key::new(b"")), 0).await?;
        let (mut draft, mut stored) = (Draft::default(), Records::group(page.items));
        for Operation { key, verb } in operations {
            draft.load(key.clone(), stored.remove(key).unwrap_or_default());
            if let Verb::Lock(_, id) = verb {
                draft
                    .sessions
                    .extend(self.session(id, page.revision).await?.map(|session| (id.clone(), session)));
            }
        }
        let attempted = attempt::run(&*self.port, draft, page.revision, operations).await?;
        let Attempted::Done(Ok(outputs)) = attempted else { return Ok(None) };
        Ok(outputs.last().and_then(|output| output.entry.modify_index))
    }

    async fn session(&self, id: &str, revision: u64) -> Result<Option<Session>, CallFailed> {
        let page = self.port.read(KeyRange::one(layout::session_key(id)), revision).await?;
        Ok(page.items.first().and_then(Session::from_item))
    }

    fn content(&self) -> Content {
        Content { value: Value::string(&self.port.unique().to_string()), flags: 0 }
    }

    fn hold(&self, session: &Session) -> RefMut<'_, Hold> {
        RefMut::map(self.history.borrow_mut(), |history| {
            history.holds.get_mut(&session.id).expect("it has a lock")
        })
    }
}
