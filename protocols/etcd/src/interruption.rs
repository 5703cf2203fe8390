//! What ends a stream or a waiting call from outside.

use super::Etcd;
use super::errors::{DENIED, STOPPED, to_status};
use core::future::pending;
use tonic::{Code, Status};

impl Etcd {
    /// Completes with the status that ends a stream or a waiting call: the node stops, it has lost the leader
    /// that the client requires, or the user has lost access or is bound to another key space.
    pub(super) async fn interrupted(&self) -> Status {
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => Status::unavailable(STOPPED),
            status = self.leadership.ends_streams(self.requires_leader) => status,
            status = self.access_lost() => status,
        }
    }

    async fn access_lost(&self) -> Status {
        let mut reloads = self.api.info().access.reloads();
        // A stream whose user never had access stays open, and each request on it is refused, as in etcd.
        let mut had_access = false;
        loop {
            match self.collections().check_any_permission(&self.collection).map_err(|e| to_status(e.into())) {
                Ok(()) => had_access = true,
                Err(status) if had_access || status.code() == Code::Unauthenticated => return status,
                Err(_) => {}
            }
            // The user has been given another key space since the call began.
            if self.is_rebound() {
                // After UNAVAILABLE, clientv3 would resume its watches in the new key space at revisions of
                // the old one.
                return Status::permission_denied(DENIED);
            }
            if reloads.changed().await.is_err() {
                // The permissions can no longer change, so this call never loses its access.
                return pending().await;
            }
        }
    }
}
