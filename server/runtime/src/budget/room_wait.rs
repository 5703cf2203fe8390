//! Lets a call that was refused memory wait and try again, while the node [makes room](super::room) for it by
//! discarding history or ending watches.

use super::room::{Awaited, Prospect};
use super::stall::STALL_TIME;
use super::{Account, wait_max};
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// After this time a wait is *urgent*: the node no longer counts on other calls to end, and frees more. By
/// then, the watches that were stalled when the wait began have ended.
const URGENT_AFTER: Duration = STALL_TIME.saturating_add(Duration::from_millis(250));
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// One call's wait for the room that is being made.
#[derive(Debug, Default)]
pub struct RoomWait(Option<Waiting>);

#[derive(Debug)]
struct Waiting {
    began: Instant,
    pause: Pin<Box<Sleep>>,
    awaited: Awaited,
}

impl RoomWait {
    /// See [`Account::with_room`].
    pub fn poll<T, E>(
        &mut self,
        account: &Account,
        context: &mut Context<'_>,
        mut take: impl FnMut() -> Result<T, E>,
    ) -> Poll<Result<T, E>> {
        loop {
            let mut is_late = false;
            if let Some(Waiting { began, pause, awaited }) = &mut self.0 {
                ready!(pause.as_mut().poll(context));
                pause.as_mut().reset(Instant::now() + RETRY_INTERVAL);
                is_late = began.elapsed() >= wait_max(account.budget().limits().operation_deadline);
                // `take` may be expensive, so it runs again only when it is likely to succeed.
                if !is_late && account.lacks_room(*awaited, began.elapsed() >= URGENT_AFTER) {
                    continue;
                }
            }
            let taken = take();
            // The account remembers the amount that it has last refused, and whether room is being made for
            // it. Only then is another try worth a wait.
            match account.take_awaited() {
                Some(awaited) if awaited.prospect == Prospect::Soon && taken.is_err() && !is_late => {
                    let began = self.0.as_ref().map_or_else(Instant::now, |waiting| waiting.began);
                    self.0 = Some(Waiting { began, pause: Box::pin(sleep(RETRY_INTERVAL)), awaited });
                }
                Some(_) | None => {
                    self.0 = None;
                    return Poll::Ready(taken);
                }
            }
        }
    }
}

impl Account {
    /// Runs `take`, which takes memory from this account and changes nothing if it is refused. While history
    /// or watches give way for that memory, it waits and runs `take` again, for at most half of an
    /// operation's deadline.
    pub async fn with_room<T, E>(&self, mut take: impl FnMut() -> Result<T, E>) -> Result<T, E> {
        let mut wait = RoomWait::default();
        poll_fn(|context| wait.poll(self, context, &mut take)).await
    }
}
