//! The administrative calls: status, members, metric samples, leaving, forced recovery (`salvage`), finishing
//! an upgrade, and dissolving a ring. Each asks the core, and converts the reply for the API.
//!
//! Some fields of the API keep older names: `pieces` are replicas, `intervals` are partitions, `lineage` is
//! the recovery epoch, and a member's `end` is its position on the hash ring.

use super::Api;
use super::error::{closed, failure, unexpected};
use crate::availability::{self, can_take_data};
use crate::convert::{kind, node, to_u32};
use crate::discovery::failures;
use crate::finding_kind::Finding;
use crate::member_reports::{own_audit_problem, own_certificate_problems, own_certificates, own_secret_ids};
use crate::{durability, findings};
use auth::Caller;
use core::time::Duration;
use errors::Diagnostic;
use formats::health::{Severity, contents};
use formats::status::node_list;
use messages::api::{LinkStatus, MemberView, NodeStatus, Phase, TransferStatus, ZoneStatus};
use messages::compat::Level;
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1::member::State;
use proto::v1::{self, HistoryResponse};
use ring::members::MemberState;
use ring::{NodeRef, RingId, Zone};
use store::Key;
use store::key::RING_COLLECTION;

fn phase(p: Phase) -> v1::Phase {
    match p {
        Phase::Idle => v1::Phase::Idle,
        Phase::Joining | Phase::LevelWait => v1::Phase::Joining,
        Phase::Probation => v1::Phase::Probation,
        Phase::Member => v1::Phase::Member,
        Phase::Leaving => v1::Phase::Leaving,
        Phase::Left => v1::Phase::Left,
    }
}

fn internal_error(what: &str, reply: &Reply) -> Diagnostic {
    let cause: String = format!("the core replied {reply:?}").chars().take(200).collect();
    Diagnostic::new(
        errors::INTERNAL,
        what,
        cause,
        "report this with the node's log; SIGTERM makes the node leave",
    )
}

fn severity(severity: Severity) -> v1::Severity {
    match severity {
        Severity::Good => v1::Severity::Unspecified,
        Severity::Warning => v1::Severity::Warning,
        Severity::Critical => v1::Severity::Critical,
    }
}

fn last_member_error(own: &NodeStatus) -> Diagnostic {
    if own.partitions_without_quorum > 0 {
        return Diagnostic::new(
            errors::LEAVE_REFUSED,
            "no quorum: the node did not leave, and its data would be lost",
            format!("no other member responds to take over its {}", contents(own.keys, own.leases)),
            "bring back the nodes that 'kvnode status' names, and then try again",
        );
    }
    let alternative = if own.node.id.is_durable() {
        "to stop the node and keep the data in its directory, send it SIGTERM"
    } else {
        "to discard the data, stop the process with SIGTERM"
    };
    Diagnostic::new(
        errors::LEAVE_REFUSED,
        "the node did not leave: its data would be lost",
        format!("the ring has no other live member to take over its {}", contents(own.keys, own.leases)),
        format!("start another node with '--join {}' first; {alternative}", own.node.addr),
    )
}

fn salvage_blocked(absent: &[NodeRef]) -> Diagnostic {
    let absent: Vec<v1::Node> = absent.iter().copied().map(node).collect();
    Diagnostic::new(
        errors::SALVAGE_BLOCKED,
        "nothing was salvaged",
        format!(
            "these durable members could return with their data and form a quorum: {}",
            node_list(&absent)
        ),
        "start them; if their disks are lost for good, run 'kvnode remove ID' for each, then salvage again, all at this node",
    )
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn link(l: &LinkStatus) -> v1::Link {
    v1::Link {
        round_trip_microseconds: l.round_trip.map(microseconds),
        bytes_per_second: l.bytes_per_second,
        backlog_bytes: l.backlog_bytes,
        sent_bytes: l.sent_bytes,
    }
}

fn transfer(t: &TransferStatus) -> v1::Transfer {
    v1::Transfer {
        partitions: t.partitions,
        sent_bytes: t.sent_bytes,
        remaining_bytes: t.remaining_bytes,
        remaining_seconds: t.remaining.map(|time| microseconds(time).div_ceil(1_000_000)),
        is_outrun: t.is_outrun,
    }
}

fn member(m: &MemberView, own: &NodeStatus) -> v1::Member {
    let state = match (m.info.state, m.is_suspected) {
        (MemberState::Alive, true) => State::Suspected,
        (MemberState::Alive, false) => State::Alive,
        (MemberState::Leaving, _) => State::Leaving,
        (MemberState::Left, _) => State::Left,
        (MemberState::Dead, _) => State::Dead,
    };
    let health = m.info.health.as_deref().cloned().unwrap_or_default();
    v1::Member {
        node: Some(node(m.info.node)),
        client_address: m.info.client_addr.map(|a| a.to_string()).unwrap_or_default(),
        state: i32::from(state),
        keys: m.info.keys,
        bytes: m.info.bytes,
        heard_ago_milliseconds: u64::try_from(m.heard_ago.as_millis()).unwrap_or(u64::MAX),
        round_trip_microseconds: m.round_trip.map(microseconds),
        end: format!("{:032x}", m.info.position),
        is_self: m.info.node == own.node,
        kind: i32::from(kind(m.info.node.id)),
        version: m.version.clone().unwrap_or_default(),
        // The API defines this field as always false.
        is_old: false,
        is_absent: m.is_absent,
        zone: m.info.profile.as_ref().and_then(|p| p.zone.as_ref()).map(Zone::to_string).unwrap_or_default(),
        bytes_max: m.info.profile.as_ref().map_or(0, |p| p.memory_bytes_max),
        impairment: i32::from(availability::impairment(health.impairment)),
        replicas_refused: health.replicas_refused,
        relayed: health.relayed.iter().map(ToString::to_string).collect(),
        stuck: health.stuck.iter().map(|partition| partition.0).collect(),
        stopped: health.stopped.iter().map(|partition| partition.0).collect(),
        link: own.links.iter().find(|l| l.peer.id == m.info.node.id).map(link),
        transfer: own.transfers.iter().find(|t| t.to.id == m.info.node.id).map(transfer),
    }
}

fn zones(z: &ZoneStatus) -> v1::Zones {
    v1::Zones {
        zone: z.zone.as_ref().map(Zone::to_string).unwrap_or_default(),
        count: to_u32(z.zones),
        members_without_zone: to_u32(z.members_without_zone),
        tolerated_failures: z.tolerated_failures.map(to_u32),
    }
}

impl Api {
    pub(crate) async fn call_core(&self, core_request: Request) -> Result<Reply, ApiError> {
        let reply = self.handle.request(core_request).await.map_err(closed)?;
        if let Reply::Failed(f) = &reply {
            return Err(failure(f, ""));
        }
        Ok(reply)
    }

    pub(crate) async fn node_status(&self) -> Result<NodeStatus, ApiError> {
        let reply = self.call_core(Request::Status).await?;
        if let Reply::Status(s) = reply { Ok(*s) } else { Err(unexpected(&reply)) }
    }

    /// Hands over all data and leaves the ring. Returns whether the handover was complete.
    ///
    /// The last node of a ring refuses, since its process would keep running without the data. Unless
    /// `is_forced`, a durable node also refuses to leave its data to memory-only nodes, and no node starts a
    /// handover for which the others lack the memory. The call fails if the others refuse the replicas.
    pub async fn leave_ring(&self, is_forced: bool) -> Result<bool, ApiError> {
        let own = self.node_status().await?;
        if own.phase == Phase::Member {
            let reply = self.call_core(Request::Members).await?;
            let Reply::Members(members) = reply else { return Err(unexpected(&reply)) };
            let others: Vec<_> =
                members.iter().filter(|m| m.info.node != own.node && can_take_data(m)).collect();
            if others.is_empty() {
                return Err(last_member_error(&own).into());
            }
            let refusal = durability::leave_refusal(&own, &members)
                .or_else(|| availability::hopeless_handover(&own, &others));
            if let Some(refusal) = refusal.filter(|_| !is_forced) {
                return Err(refusal.into());
            }
        }
        if own.phase == Phase::LevelWait {
            let (cause, fix) = (self.info.phase_sentence(own.phase), "try again when the node serves");
            return Err(Diagnostic::new(errors::LEAVE_REFUSED, "the node did not leave", cause, fix).into());
        }
        let reply = self.info.drain.leave(&self.handle).await.map_err(closed)?;
        let Reply::Left { is_clean } = reply else {
            return Err(internal_error("the node did not leave", &reply).into());
        };
        if !is_clean && let Some(refusal) = availability::refused_handover(&self.node_status().await?) {
            return Err(refusal.into());
        }
        Ok(is_clean)
    }

    /// The status of this node and its ring.
    pub async fn status(&self) -> Result<v1::StatusResponse, ApiError> {
        let s = self.node_status().await?;
        let reply = self.call_core(Request::Members).await?;
        let Reply::Members(members) = reply else { return Err(unexpected(&reply)) };
        // Both results are cached. `Duration::ZERO` grants them no time beyond their usual expiry.
        let quotas = self.full_quotas.finding(&self.handle, &s, Duration::ZERO).await;
        let findings = findings::all(self, &s, &members, quotas);
        let largest = self.largest(&s, &members, Duration::ZERO).await;
        Ok(v1::StatusResponse { largest, ..self.status_with(&s, findings).await })
    }

    /// The status with these findings, and with `largest` left empty.
    pub(crate) async fn status_with(&self, s: &NodeStatus, findings: Vec<Finding>) -> v1::StatusResponse {
        let missing = availability::missing_members(&self.handle, s).await;
        let catalog = self.catalog.last_known();
        v1::StatusResponse {
            severities: findings.iter().map(|finding| i32::from(severity(finding.kind.severity()))).collect(),
            findings: findings.into_iter().map(|finding| finding.text).collect(),
            node: Some(node(s.node)),
            phase: i32::from(phase(s.phase)),
            ring: s.ring.map(|r| r.to_string()).unwrap_or_default(),
            ring_name: self.info.settings.ring_name.clone().unwrap_or_default(),
            replication_factor: u32::from(s.replication_factor),
            placement: crate::layout::placement(s.placement_rule).into(),
            holders: to_u32(s.holders),
            members_alive: to_u32(s.members_alive),
            members_lost: to_u32(s.members_lost),
            tolerated_failures: to_u32(s.tolerated_failures),
            fully_replicated: s.is_fully_replicated,
            keys: s.keys,
            leases: s.leases,
            bytes: s.bytes,
            bytes_max: s.bytes_max,
            pieces: to_u32(s.replicas),
            operations_open: to_u32(s.operations_open),
            foreign_ring: s.foreign_ring.map(|r| r.to_string()).unwrap_or_default(),
            version: self.info.version.to_owned(),
            uptime_seconds: self.info.started.elapsed().as_secs(),
            lineage: s.recovery_epoch,
            awaits_restore: s.availability.awaits_restore,
            access: self.info.access.exposure(self.info.client_bound).sentence,
            durability: Some(durability::to_proto(s, self.info.disk.as_deref())),
            zones: Some(zones(&s.zones)),
            memory: Some(crate::memory::to_proto(&self.info.budget)),
            availability: Some(availability::to_proto(s, &missing)),
            certificates: own_certificates(&self.info),
            secrets: self.administration.member_reports.secrets(&self.info),
            last_backup_age_seconds: self.last_backup_age_s(s).await,
            // It is an upper bound, so it is rounded up.
            unsaved_seconds: self.administration.backups.unsaved().map(|age| age.as_secs() + 1),
            backup_continuous: self.is_backup_continuous(),
            standby: self.standby_status(s),
            largest: Vec::new(),
            failing_services: catalog.as_ref().map(|view| failures::services(view, self.handle.caller())),
            dead_hosts: catalog.as_ref().map(|view| failures::hosts(view, self.handle.caller())),
        }
    }

    /// The API with which to look up where keys are. Routing and listing keys need that, so a caller who may
    /// read at least one key gets the node's own permissions (`Caller::default()`) for it.
    pub(crate) fn for_placement(&self) -> Api {
        if self.handle.caller().may_read_some_keys() {
            self.on_behalf_of(Caller::default())
        } else {
            self.clone()
        }
    }

    /// The members of the ring, by ID.
    pub async fn members(&self) -> Result<Vec<v1::Member>, ApiError> {
        let api = self.for_placement();
        let own = api.node_status().await?;
        let reply = api.call_core(Request::Members).await?;
        let Reply::Members(mut views) = reply else { return Err(unexpected(&reply)) };
        views.sort_by_key(|v| v.info.node.id);
        let mut members: Vec<v1::Member> = views.iter().map(|v| member(v, &own)).collect();
        // Gossip carries only large changes of load. The figures polled for the history are more recent.
        let loads = self.info.history.loads();
        for m in members.iter_mut().filter(|m| !m.is_self) {
            if let Some(load) = m.node.as_ref().and_then(|n| loads.get(&n.id)) {
                (m.keys, m.bytes) = (load.keys, load.bytes);
            }
        }
        Ok(members)
    }

    /// This node's metric samples and transactions after a timestamp of its clock. The response also has what
    /// the other members report about this node, such as its certificates and problems.
    pub async fn history(&self, after_ms: u64) -> Result<HistoryResponse, ApiError> {
        let me = node(self.node_status().await?.node);
        let samples = self.info.history.samples_after(&me.id, after_ms);
        let activity = self.activity_report(after_ms);
        let (logins, certificates) = (Some(self.info.access.local_logins()), own_certificates(&self.info));
        let (audit_problem, backups) = (own_audit_problem(&self.info), self.own_backup_findings());
        Ok(HistoryResponse {
            node: Some(me),
            samples,
            transactions: activity.transactions,
            hot_keys: activity.hot_keys,
            collection_hot_keys: activity.collection_hot_keys,
            watchers: Some(activity.watchers),
            logins,
            certificates,
            audit_problem,
            secret_ids: own_secret_ids(&self.info),
            certificate_problems: own_certificate_problems(&self.info),
            backup_findings: backups.of_ring,
            backup_problem: backups.own,
            backup_continuous: backups.is_continuous,
        })
    }

    /// Forces the recovery of partitions without a quorum, or only reports what that would do.
    pub async fn salvage(&self, is_dry_run: bool) -> Result<v1::SalvageResponse, ApiError> {
        // This is asked first, because the recovery gives that partition a quorum again.
        let is_ring_collection_lost = self.on_behalf_of(Caller::default()).is_ring_collection_lost().await;
        let reply = self.call_core(Request::ForceRecovery { is_dry_run }).await?;
        let Reply::Recovered(r) = reply else {
            return Err(internal_error("nothing was salvaged", &reply).into());
        };
        if r.is_refused {
            let report = Diagnostic::new(
                errors::SALVAGE_REFUSED,
                "nothing was salvaged",
                "the node is not a member of a ring, or is already running a salvage",
                "wait for the running command to finish, or use another node; 'kvnode members' lists them",
            );
            return Err(report.into());
        }
        if !is_dry_run && !r.absent.is_empty() {
            return Err(salvage_blocked(&r.absent).into());
        }
        Ok(v1::SalvageResponse {
            absent: r.absent.iter().copied().map(node).collect(),
            executed: !is_dry_run,
            silent_members: to_u32(r.unresponsive),
            intervals: to_u32(r.partitions),
            share_millionths: r.share_ppm,
            intervals_lost_whole: to_u32(r.partitions_lost),
            partitions_out_of_step: r.out_of_step.iter().map(|id| id.0).collect(),
            sources_lost: to_u32(r.sources_lost),
            intervals_failed: to_u32(r.failed),
            keys: u64::try_from(r.keys).unwrap_or(u64::MAX),
            lineage: r.recovery_epoch,
            affects_users: is_ring_collection_lost && r.partitions > 0,
        })
    }

    /// Whether the ring's own collection may have records, and most replicas of its partition do not respond.
    async fn is_ring_collection_lost(&self) -> bool {
        let copy = self.ring_collection.copy();
        let may_have_records = copy.map_or(self.info.access.has_users(), |records| records.has_data());
        let located = self.call_core(Request::Locate { key: Key::new(RING_COLLECTION) }).await;
        let (Ok(Reply::Located(location)), Ok(Reply::Ring(views))) =
            (located, self.call_core(Request::Ring).await)
        else {
            return false;
        };
        let lacks_quorum = |members: &[(NodeRef, bool)]| {
            2 * members.iter().filter(|(_, is_live)| *is_live).count() <= members.len()
        };
        may_have_records
            && views.iter().any(|view| view.partition == location.partition && lacks_quorum(&view.members))
    }

    /// Raises the ring's feature level if every member supports the newest, or only reports on that.
    pub async fn finish_upgrade(&self, is_dry_run: bool) -> Result<v1::FinishUpgradeResponse, ApiError> {
        let reply = self.raise_feature_level(Level::NEWEST, is_dry_run).await?;
        let Reply::Upgrade(r) = reply else { return Err(unexpected(&reply)) };
        Ok(v1::FinishUpgradeResponse {
            executed: !is_dry_run && r.is_raised(),
            feature_level: r.level.number(),
            feature_level_max: r.level_max.number(),
            old: r.old.iter().copied().map(node).collect(),
            silent: r.silent.iter().copied().map(node).collect(),
        })
    }

    /// Dissolves the ring `name` in favour of another. An empty name only reports what that would do.
    pub async fn dissolve(&self, name: &str) -> Result<v1::DissolveResponse, ApiError> {
        let named = match name.parse::<RingId>() {
            Ok(ring) => Some(ring),
            Err(_) if name.is_empty() => None,
            Err(_) => {
                let cause = format!("{name:?} is not a ring ID");
                let fix = "use the form that 'kvnode status' shows: r- and sixteen hexadecimal digits";
                return Err(Diagnostic::new(errors::USAGE, "no ring was dissolved", &cause, fix).into());
            }
        };
        let reply = self.call_core(Request::Dissolve { ring: named }).await?;
        let Reply::Dissolved(r) = reply else {
            return Err(internal_error("no ring was dissolved", &reply).into());
        };
        let refused = |cause: &str, fix: &str| {
            let report = Diagnostic::new(errors::DISSOLVE_REFUSED, "no ring was dissolved", cause, fix);
            Err(report.into())
        };
        let Some(ring) = r.ring else {
            return refused(
                "the node is not a member of a ring",
                "use a member; 'kvnode members' lists them",
            );
        };
        if let Some(named) = named.filter(|n| *n != ring) {
            return refused(
                &format!("the node is a member of ring {ring}, not of {named}"),
                "run this against a member of the ring to dissolve; 'kvnode status' shows a node's ring",
            );
        }
        let Some((other, at)) = r.other else {
            return refused(
                &format!("the node has seen no ring other than its own, {ring}, in the last 10 s"),
                "use a node whose 'kvnode status' reports another ring; a ring probes the addresses of its lost \
                 members and its join addresses",
            );
        };
        Ok(v1::DissolveResponse {
            executed: named.is_some(),
            ring: ring.to_string(),
            members: to_u32(r.members),
            keys: r.keys,
            other_ring: other.to_string(),
            other_address: at.to_string(),
        })
    }
}
