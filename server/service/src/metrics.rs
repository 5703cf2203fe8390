//! Gathers what the page `/metrics` reports.

use crate::Api;
use crate::discovery::failures;
use crate::finding_kind::FindingKind;
use crate::findings;
use crate::memory::quota_finding;
use crate::readiness::{Check, Readiness};
use auth::{Caller, Permission};
use messages::api::MemberView;
use messages::{Reply, Request};
use ring::members::Vote;
use std::collections::BTreeSet;
use store::Key;
use telemetry::metrics::{CoreState, ProcessState, scrape, scrape_collections};

impl Api {
    /// All metrics, in Prometheus' text format. Collections are named only if `scraper` may monitor the ring.
    pub async fn metrics(&self, readiness: &Readiness, scraper: &Caller) -> String {
        let checks = readiness.checks().await;
        let core_state = self.core_state(readiness, &checks).await;
        let expiry = self.info.tls().map(|tls| tls.expiry()).unwrap_or_default();
        let process = ProcessState {
            version: self.info.version,
            uptime: self.info.started.elapsed(),
            is_ready: checks.iter().all(|check| check.is_ok),
            messages_waiting: self.info.queued_messages(),
            certificate_expiry_s: expiry.own_s,
            authority_expiry_s: expiry.authority_s,
        };
        let mut page = scrape(&process, core_state.as_ref(), &self.info.traffic, self.info.disk.as_deref());
        page.count(
            "kvnode_audit_lines_lost_total",
            &[],
            self.info.access.audit_log().map_or(0, |log| log.lines_lost()),
        );
        self.scrape_backups(&mut page);
        if let Some(core_state) = &core_state {
            self.scrape_standby(&core_state.status, &mut page);
        }
        let watchers = self.watchers();
        page.count("kvnode_watchers", &["plain"], watchers.plain);
        page.count("kvnode_watchers", &["collection"], watchers.collections);
        self.info.change_watches.scrape(&mut page);
        let dead_hosts = self.catalog.last_known().map_or(0, |view| failures::hosts(&view, scraper).count);
        page.count("kvnode_hosts_dead", &[], u64::from(dead_hosts));
        let memory = crate::memory::to_proto(&self.info.budget);
        page.count("kvnode_memory_data_limit_bytes", &[], memory.data_bytes_max);
        page.count("kvnode_memory_data_free_bytes", &[], memory.data_bytes_free);
        memory
            .classes
            .iter()
            .for_each(|class| page.count("kvnode_memory_class_bytes", &[&class.name], class.bytes));
        if let Some(CoreState { status, members, .. }) = &core_state
            && let Ok(Reply::LocalCollections(local)) = self.handle.request(Request::LocalCollections).await
        {
            scrape_collections(&mut page, &local, scraper.may(Permission::Monitor));
            // Each node reports the quotas of its own replicas, so that a scrape calls no other node.
            let found = findings::all(self, status, members, quota_finding(&local.listing.collections));
            for &kind in FindingKind::ALL {
                let count = found.iter().filter(|finding| finding.kind == kind).count();
                page.count("kvnode_findings", &[kind.name(), kind.severity().name()], ring::to_u64(count));
            }
        }
        page.render()
    }

    async fn core_state(&self, readiness: &Readiness, checks: &[Check]) -> Option<CoreState> {
        let status = readiness.status().await?;
        let Ok(Reply::Stats(stats)) = self.handle.request(Request::Stats).await else { return None };
        let Ok(Reply::Members(members)) = self.handle.request(Request::Members).await else { return None };
        let has_etcd_leader = Check::is_serving(checks)
            && (status.partitions_without_quorum == 0 || self.has_etcd_quorum(&members).await);
        Some(CoreState { status, stats: *stats, members, has_etcd_leader })
    }

    /// Whether the partition with the collection of etcd's API has a quorum.
    async fn has_etcd_quorum(&self, members: &[MemberView]) -> bool {
        let key = Key::new(self.info.settings.etcd_collection.as_bytes());
        let Ok(Reply::Located(location)) = self.handle.request(Request::Locate { key }).await else {
            return false;
        };
        let holders: BTreeSet<_> = location.replicas.iter().filter_map(|(_, n)| Some((*n)?.id)).collect();
        let voters = members
            .iter()
            .filter(|m| holders.contains(&m.info.node.id) && m.condition.votes(Vote::Eventually));
        voters.count() > holders.len() / 2
    }
}
