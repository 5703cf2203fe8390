//! The socket between the supervisor and its guard, with one JSON message per line.
//!
//! The supervisor is the process of `kvnode lock` or `register`. The guard is its child, which runs the
//! user's command and stops it in time even if the supervisor cannot (see the parent module).
//!
//! The socket is the guard's standard input, the only descriptor that a process can take over without
//! `unsafe`. The command still needs the real standard input, so the supervisor first passes that descriptor
//! through the socket. Either side sees the other's death as the end of the stream.

use platform::uptime;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, send, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::time::Instant;

/// When the command's processes must stop. The times are [`uptime`]s, which both processes can compare.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Deadline {
    pub(super) terminate: Duration,
    pub(super) kill: Duration,
}

impl Deadline {
    /// SIGTERM at `terminate`, and SIGKILL at `kill`.
    pub(crate) fn new(terminate: Instant, kill: Instant) -> Deadline {
        // In this order, a pause between the two readings makes the deadline earlier, never later.
        let (uptime, now) = (uptime(), Instant::now());
        let convert = |at: Instant| uptime + at.saturating_duration_since(now);
        Deadline { terminate: convert(terminate), kill: convert(kill) }
    }
}

/// From the supervisor to the guard. The first one is always `Deadline`.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum GuardCommand {
    /// Replaces the deadline. With `None`, the command may run for any time.
    Deadline(Option<Deadline>),
    /// Forwards a signal to the command, or to its whole process group.
    Signal { number: i32, to_group: bool },
    /// Sends SIGTERM to all processes of the command, and SIGKILL after the grace period.
    Stop,
}

/// From the guard to the supervisor.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum GuardEvent {
    /// The command runs with this process ID.
    Started(i32),
    /// The command itself has exited with this code.
    Exited(u8),
    /// The deadline came while the command was running.
    Expired,
    /// Text for the user. The guard prints nothing, because a write to a terminal or a full pipe could block
    /// it.
    Warning(String),
    /// No process is left.
    Finished,
}

/// One end of the socket.
#[derive(Debug)]
pub(super) struct Channel {
    lines: Lines<BufReader<tokio::net::UnixStream>>,
    writer: UnixStream,
}

impl Channel {
    /// The supervisor's end, and the standard input for the guard.
    pub(super) fn open() -> io::Result<(Channel, OwnedFd)> {
        let (ours, theirs) = UnixStream::pair()?;
        let stdin = io::stdin();
        let passed = [stdin.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&passed));
        // A descriptor can only be sent along with data, so one dummy byte carries it.
        sendmsg(&ours, &[IoSlice::new(&[0])], &mut ancillary, SendFlags::empty())?;
        Ok((Channel::new(ours)?, theirs.into()))
    }

    /// The guard's end, and the standard input for the command.
    pub(super) fn inherit() -> io::Result<(Channel, OwnedFd)> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, RecvFlags::empty())?;
        let stdin = match ancillary.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(mut passed)) => passed.next(),
            _ => None,
        };
        let stdin = stdin.ok_or_else(|| io::Error::other("no standard input was passed"))?;
        fcntl_setfd(&stdin, FdFlags::CLOEXEC)?;
        Ok((Channel::new(socket)?, stdin))
    }

    fn new(socket: UnixStream) -> io::Result<Channel> {
        socket.set_nonblocking(true)?;
        let reader = tokio::net::UnixStream::from_std(socket.try_clone()?)?;
        Ok(Channel { lines: BufReader::new(reader).lines(), writer: socket })
    }

    /// Never blocks, because a suspended process must not hold up the other. The message is dropped if the
    /// other side is dead, or has left hundreds of messages unread. Without a new deadline, the guard keeps
    /// the earlier one, so a dropped message never lets the command run for too long.
    pub(super) fn send(&self, message: &impl Serialize) {
        if let Ok(line) = serde_json::to_string(message) {
            // Rust programs ignore SIGPIPE, so a closed socket only returns an error.
            let _ = send(&self.writer, format!("{line}\n").as_bytes(), SendFlags::empty());
        }
    }

    /// The next message, or `None` once the other side is gone. Cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.lines.next_line().await.ok()??).ok()
    }
}
