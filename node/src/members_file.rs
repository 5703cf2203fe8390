//! Keeps a memory-only node's members file, from which its next process learns that it was in a ring.
//!
//! A restarted memory-only node has forgotten its ring, and could create a second one. With the file, it
//! first asks the members that it knew. `load_into` reads the file at the start, `follow` keeps it current,
//! and `finish` writes it a last time.
//!
//! Invariants:
//! 1. A file that cannot be read or written never stops a node.
//! 2. A node that is cut off forgets no member. One that is alone, or stops with all others, leaves no file.
//! 3. A file counts only at its address, and with the same `--join` and `--ring-name`.

mod record;

use config::Settings;
use core::time::Duration;
use messages::api::{Closure, MemberView, NodeStatus, Phase};
use messages::{Reply, Request};
use platform::atomic_file::{self, Readers};
use record::Record;
use ring::NodeRef;
use ring::members::Life;
use runtime::handle::NodeHandle;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::info;

/// One running member is enough to return to a ring, and a restarted node asks all that it remembers.
const MEMBERS_MAX: usize = 8;
/// How long a node that has left in good order waits for silent members. They may have been stopped after it,
/// and be started only once it is ready. This is less than the default of `--join-timeout`.
const TIMEOUT_AFTER_LEAVING: Duration = Duration::from_secs(30);
/// The least time between two updates.
const UPDATE_PAUSE: Duration = Duration::from_millis(100);
/// How often the members are checked while one is missing, because no event says when it counts as gone.
const MISSING_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Where a process keeps its members file. `settings`, here and in the file, is a checksum of `--ring-name`
/// and `--join` (invariant 3).
#[derive(Clone, Debug)]
pub(crate) struct MembersPlace {
    directory: PathBuf,
    /// The start of the file's name, which ends with the node's address.
    prefix: String,
    settings: u32,
}

impl MembersPlace {
    /// `None` for a node that needs no file, or has no directory for it.
    pub(crate) fn find(settings: &Settings) -> Option<MembersPlace> {
        if settings.data_dir.is_some() || settings.is_dev || settings.is_rehearsal {
            return None;
        }
        let variable = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let (state, prefix) = match variable("XDG_STATE_HOME") {
            // The container image sets this. The name has no network namespace here, because a restarted
            // container gets a new one.
            Some(state) => (state, "members".to_owned()),
            // Nodes in different namespaces can have the same address and the same home.
            None => (
                variable("HOME")?.join(".local/state"),
                format!("members-{}", platform::network_namespace().unwrap_or(0)),
            ),
        };
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(settings.ring_name.as_deref().unwrap_or_default().as_bytes());
        settings.join.iter().for_each(|host| checksum.update(format!(" {host}").as_bytes()));
        Some(MembersPlace { directory: state.join("kvnode"), prefix, settings: checksum.finalize() })
    }

    /// The file of the node at this address.
    pub(crate) fn file(&self, addr: SocketAddr) -> Arc<MembersFile> {
        let path = self.directory.join(format!("{}-{}-{}", self.prefix, addr.ip(), addr.port()));
        Arc::new(MembersFile { path, settings: self.settings, state: Mutex::default() })
    }
}

/// The members file of one node.
#[derive(Debug)]
pub(crate) struct MembersFile {
    path: PathBuf,
    settings: u32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// What this process last tried to write.
    record: Option<Record>,
    /// Whether that write has failed. It is then tried again, and the failure is not logged again.
    has_failed: bool,
}

impl MembersFile {
    /// Gives the core the members that the previous process knew.
    pub(crate) async fn load_into(&self, core: &mut dht::Config) {
        let path = self.path.clone();
        let text = spawn_blocking(move || fs::read_to_string(path)).await.ok().and_then(Result::ok);
        if let Some(record) = text.as_deref().and_then(Record::decode)
            && record.settings == self.settings
        {
            info!(file = %self.path.display(), members = record.members.len(), "remembers members of its former ring");
            core.former_members = record.members;
            // If the previous process has not left in good order, the wait for silent members has no limit.
            core.former_members_timeout = record.has_left.then_some(TIMEOUT_AFTER_LEAVING);
        }
    }

    /// Updates the file after each of the node's `events`, until the node stops.
    pub(crate) async fn follow(self: Arc<Self>, handle: NodeHandle, mut events: watch::Receiver<u64>) {
        loop {
            events.mark_unchanged();
            let Some((status, views)) = look(&handle).await else { return };
            if status.phase == Phase::Member {
                self.update(&status, &views, false).await;
            }
            sleep(UPDATE_PAUSE).await;
            let is_any_missing =
                views.iter().any(|view| view.condition.is_missing() && view.condition.life != Life::Left);
            tokio::select! {
                changed = events.changed() => if changed.is_err() { return },
                () = sleep(MISSING_CHECK_INTERVAL), if is_any_missing => {}
            }
        }
    }

    /// Updates the file for the last time, after the node's handover. `has_left` says that it went in good
    /// order.
    pub(crate) async fn finish(&self, handle: &NodeHandle, has_left: bool) {
        if let Some((status, views)) = look(handle).await {
            self.update(&status, &views, has_left).await;
        }
    }

    /// Remembers the older ring instead of the one that has yielded to it.
    pub(crate) async fn yield_to(self: Arc<Self>, member: NodeRef) {
        self.write(&mut *self.state.lock().await, vec![member], false).await;
    }

    /// Writes the members that the next process should ask, the live ones first.
    async fn update(&self, status: &NodeStatus, views: &[MemberView], has_left: bool) {
        // The file names a member of the older ring (`yield_to`), and must keep doing so.
        if matches!(status.availability.closure, Some(Closure::Yielded { .. })) {
            return;
        }
        let state = &mut *self.state.lock().await;
        let is_exiting = status.phase == Phase::Left;
        // Without a quorum, it may be this node that is cut off.
        let has_quorum = !is_exiting && status.partitions_without_quorum == 0;
        // The file omits this node, and the members that cannot return. An exiting node also omits those that
        // leave with it. A member that is only gone, which may mean a long silence, is omitted only with a
        // quorum.
        let is_out = |view: &MemberView| {
            let condition = view.condition;
            view.info.node == status.node
                || condition.is_proved_dead
                || condition.life == Life::Left
                || is_exiting && condition.life == Life::Leaving
                || has_quorum && condition.is_gone()
        };
        let before = state.record.as_ref().map_or(&[][..], |record| &record.members);
        // A member that was dropped as gone is not taken up again.
        let is_current = |view: &MemberView| !view.condition.is_gone() || before.contains(&view.info.node);
        let known = views.iter().filter(|view| !is_out(view) && is_current(view));
        // The bool is true for a member that is not live, so that it sorts last.
        let mut ranked: Vec<_> = known.map(|view| (!view.condition.is_live(), view.info.node)).collect();
        if !has_quorum {
            // The member table forgets the dead after an hour, but the file keeps them (invariant 2).
            let expired =
                before.iter().filter(|member| views.iter().all(|view| view.info.node.id != member.id));
            ranked.extend(expired.map(|member| (true, *member)));
        }
        ranked.sort_unstable();
        let members = ranked.into_iter().take(MEMBERS_MAX).map(|(_, member)| member).collect();
        self.write(state, members, has_left).await;
    }

    async fn write(&self, state: &mut State, members: Vec<NodeRef>, has_left: bool) {
        let record = Record { settings: self.settings, has_left, members };
        if !state.has_failed && state.record.as_ref() == Some(&record) {
            return;
        }
        let (path, written) = (self.path.clone(), state.record.insert(record).clone());
        let result =
            spawn_blocking(move || store(&path, &written)).await.unwrap_or_else(|e| Err(io::Error::other(e)));
        if let Err(error) = &result
            && !state.has_failed
        {
            let fix = "list other nodes in --join, or set XDG_STATE_HOME to a writable directory";
            info!(file = %self.path.display(), %error, fix, "cannot remember the ring's members for a restart");
        }
        state.has_failed = result.is_err();
    }
}

async fn look(handle: &NodeHandle) -> Option<(Box<NodeStatus>, Vec<MemberView>)> {
    match tokio::join!(handle.request(Request::Status), handle.request(Request::Members)) {
        (Ok(Reply::Status(status)), Ok(Reply::Members(views))) => Some((status, views)),
        _ => None,
    }
}

/// Writes the file, or removes it if the record has no members.
fn store(path: &Path, record: &Record) -> io::Result<()> {
    if record.members.is_empty() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }
    if let Some(directory) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    atomic_file::write(path, record.encode().as_bytes(), Readers::OnlyOwner)
}
