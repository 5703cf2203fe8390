//! Finds the collection that the destination's etcd API writes to, which its listener or its user chooses.
//!
//! No call names that collection. So a lease is granted through etcd's API, and then looked for in the ring's
//! collections.
//!
//! Invariant: the copy changes no key and no revision before it knows that collection.

use super::connection::Connection;
use crate::client_error::diagnose;
use crate::input::usage;
use client::v1::LeasesRequest;
use client::{Client, Error};
use errors::{Diagnostic, key_text};
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};

/// The collection that etcd's API serves by default.
const DEFAULT: &str = "etcd";
/// The TTL of the lease by which the collection is recognized.
const PROBE_TTL_S: i64 = 60;

/// The destination's key space. Fails if it is not `expected`.
pub(super) async fn find(
    ring: &Client,
    destination: &Connection,
    expected: Option<&str>,
) -> Result<String, Diagnostic> {
    // With a chosen ID, a repeated attempt grants no second lease.
    let id = (rand::random::<u64>() >> 1).cast_signed() | 1;
    let grant = |c, r| async move { LeaseClient::new(c).lease_grant(r).await };
    match destination.try_call(LeaseGrantRequest { ttl: PROBE_TTL_S, id }, grant).await? {
        Err(status) if !status.message().contains("already exists") => {
            let mut report =
                explain_full(ring, expected.unwrap_or(DEFAULT), destination.refused(&status)).await;
            if report.code == errors::MEMORY_FULL && expected.is_none() {
                // The key space is still unknown, so its quota could not be checked.
                report.fix = format!(
                    "if 'kvnode collection list' shows the key space as full, raise its quota with 'kvnode collection quota NAME SIZE'; otherwise {}",
                    report.fix
                );
            }
            return Err(report);
        }
        Ok(_) | Err(_) => {}
    }
    let found = collection_of(ring, id, expected.unwrap_or(DEFAULT)).await;
    // If this fails, the lease expires.
    let revoke = |c, r| async move { LeaseClient::new(c).lease_revoke(r).await };
    let _ = destination.try_call(LeaseRevokeRequest { id }, revoke).await;
    let cause = match found? {
        Some(found) if expected.is_none_or(|expected| expected == found) => return Ok(found),
        Some(found) => {
            format!("etcd's API writes to the collection \"{}\" for this address and user", key_text(&found))
        }
        None => "etcd's API writes to a collection that this user cannot find".to_owned(),
    };
    Err(usage(
        format!(
            "the destination's key space is not \"{}\"; nothing was copied",
            key_text(expected.unwrap_or(DEFAULT))
        ),
        cause,
        "copy as a user who is bound to that key space, or pass a listener that is bound to it with --to; or correct --to-collection",
    ))
}

/// The collection that has this lease.
async fn collection_of(ring: &Client, lease: i64, likely: &str) -> Result<Option<String>, Diagnostic> {
    if has_lease(ring, likely, lease).await? {
        return Ok(Some(likely.to_owned()));
    }
    for collection in ring.list_collections().await.map_err(diagnose)?.collections {
        if collection.leases > 0 && has_lease(ring, &collection.name, lease).await? {
            return Ok(Some(collection.name));
        }
    }
    Ok(None)
}

async fn has_lease(ring: &Client, collection: &str, lease: i64) -> Result<bool, Diagnostic> {
    match ring.leases(LeasesRequest { collection: collection.to_owned(), lease, ..Default::default() }).await
    {
        Ok(_) => Ok(true),
        Err(Error::NotFound(_)) => Ok(false),
        Err(e) if e.detail().is_some_and(|d| d.status == tonic::Code::PermissionDenied) => Ok(false),
        Err(e) => Err(diagnose(e)),
    }
}

/// etcd's API has one error for a full ring and a full collection. This tells them apart.
pub(super) async fn explain_full(ring: &Client, collection: &str, report: Diagnostic) -> Diagnostic {
    if report.code == errors::MEMORY_FULL
        && let Ok(found) = ring.describe_collection(collection).await
        && (found.quota_bytes.is_some_and(|quota| found.data_bytes >= quota)
            || found.quota_keys.is_some_and(|quota| found.keys >= quota))
    {
        return Diagnostic::new(
            errors::QUOTA_EXCEEDED,
            format!("the destination's collection \"{}\" is full", key_text(collection)),
            "its keys and leases have reached its quota",
            "raise it with 'kvnode collection quota NAME SIZE', and run the copy again with --overwrite",
        );
    }
    report
}
