//! Runs a promotion or a demotion, which may take longer than one call. The caller repeats its call until it
//! has the result.
//!
//! Invariant: the work is dropped soon after its last caller has left. It therefore never begins to open or
//! close a ring long after the operator has given up. The nodes finish what has begun.

use core::time::Duration;
use errors::Diagnostic;
use parking_lot::Mutex;
use runtime::task;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The longest pause between two calls for the same work.
const UNATTENDED_MAX: Duration = Duration::from_secs(3);

/// `None` while the work goes on.
type Outcome<T> = Option<Result<T, Diagnostic>>;

/// The work for the latest request `R` at this node, whose result is a `T`.
#[derive(Debug)]
pub(super) struct Errand<R, T>(Mutex<Option<Running<R, T>>>);

#[derive(Debug)]
struct Running<R, T> {
    request: R,
    /// Each waiting call has a receiver.
    outcome: watch::Sender<Outcome<T>>,
    task: tokio::task::JoinHandle<()>,
}

impl<R, T> Default for Errand<R, T> {
    fn default() -> Self {
        Errand(Mutex::new(None))
    }
}

/// Completes when no call has come back within `UNATTENDED_MAX` after the last one has left.
async fn unattended<T>(outcome: &watch::Sender<T>) {
    loop {
        outcome.closed().await;
        sleep(UNATTENDED_MAX).await;
        if outcome.is_closed() {
            return;
        }
    }
}

impl<R: PartialEq, T: Clone + Send + Sync + 'static> Errand<R, T> {
    /// Starts `work` unless this request is being worked on, and waits for at most `patience`. `name` is a
    /// noun for the error.
    pub(super) async fn attend(
        &self,
        name: &str,
        request: R,
        patience: Duration,
        work: impl Future<Output = Result<T, Diagnostic>> + Send + 'static,
    ) -> Result<T, Diagnostic> {
        let mut outcome = self.join(request, work);
        let ended = timeout(patience, outcome.wait_for(Option::is_some)).await;
        let Some(result) = ended.ok().and_then(|ended| ended.ok()?.clone()) else {
            return Err(Diagnostic::new(
                errors::ROLE_CHANGE_PENDING,
                format!("the {name} has not ended yet"),
                "it waits for the destination of backups",
                "repeat the call at once; 'kvnode status' shows what the ring is doing",
            ));
        };
        // A later call is a new request.
        self.0.lock().take_if(|running| running.outcome.borrow().is_some());
        result
    }

    /// Subscribes to the work for this request, and starts it if necessary. Work for another request is
    /// aborted.
    fn join(
        &self,
        request: R,
        work: impl Future<Output = Result<T, Diagnostic>> + Send + 'static,
    ) -> watch::Receiver<Outcome<T>> {
        let mut current = self.0.lock();
        match &*current {
            Some(running) if running.request == request && !running.task.is_finished() => {
                return running.outcome.subscribe();
            }
            Some(other) => other.task.abort(),
            None => {}
        }
        let (outcome, receiver) = watch::channel(None);
        let sender = outcome.clone();
        let task = task::spawn(async move {
            tokio::select! {
                result = work => drop(sender.send_replace(Some(result))),
                () = unattended(&sender) => return,
            }
            // The caller may be between two calls. While this task lives, its next call gets the result
            // instead of starting the work again.
            sleep(UNATTENDED_MAX).await;
        });
        *current = Some(Running { request, outcome, task });
        receiver
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn after(seconds: u64) -> Result<u64, Diagnostic> {
        sleep(Duration::from_secs(seconds)).await;
        Ok(seconds)
    }

    #[tokio::test(start_paused = true)]
    async fn work_goes_on_between_calls_and_ends_when_its_caller_has_left() {
        let errand = Errand::default();
        let call = async |request: u8, seconds| {
            errand.attend("test", request, Duration::from_secs(5), after(seconds)).await.ok()
        };
        assert_eq!([call(1, 12).await, call(1, 0).await, call(1, 0).await], [None, None, Some(12)]);
        assert_eq!([call(1, 12).await, call(2, 1).await], [None, Some(1)], "another request replaces it");
        assert_eq!(call(1, 12).await, None);
        sleep(2 * UNATTENDED_MAX).await;
        assert_eq!(call(1, 2).await, Some(2));
    }
}
