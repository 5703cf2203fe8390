//! Logs the core's events, and reacts to those that concern the process.
//!
//! An event can end the process with an error, or set `restart`, with which the process starts the node
//! again. `denied` keeps the latest reason why the node has not joined or does not serve yet. It also keeps a
//! repeated refusal from being logged again.

use super::stop::{Disposal, Restart};
use super::{NodeProcess, host_names, load, yield_file};
use crate::run_error::RunError;
use crate::seeds::StartMode;
use crate::{notify, welcome};
use errors::Diagnostic;
use messages::api::{Closure, Degradation};
use messages::compat::Level;
use messages::message::JoinRefusal;
use messages::{Event, Reply, Request};
use ring::{NodeRef, RingId};
use runtime::handle::NodeHandle;
use runtime::peer::{PACKETS_FIX, TOO_OLD_FIX};
use std::net::SocketAddr;
use telemetry::logging::SERVING_TARGET;
use tracing::{info, warn};

impl NodeProcess {
    #[allow(clippy::too_many_lines, reason = "it has one arm per event")]
    pub(super) fn on_event(&mut self, event: Event) -> Result<(), RunError> {
        self.feed.record(&event);
        match event {
            Event::Joined { ring, is_founder, awaits_level } => {
                self.on_joined(ring, is_founder, awaits_level)
            }
            Event::Rebootstrapped { ring, nodes } => {
                let members = nodes.len() + 1;
                info!(ring = %ring, members, "no node had any of the ring's data: bootstrapped it again with the nodes present");
            }
            Event::RestartRequired { at } => {
                info!(at = %at, "restarting as a new node to rejoin a ring that it left while that ring was empty");
                self.restart = Some(Restart { join_at: Some(at), directory: Disposal::Keep });
            }
            Event::EmptyRingAbandoned { ring } => {
                self.joined.send_replace(false);
                info!(ring = %ring, "abandoned an empty ring to join another");
            }
            Event::RingDissolved { ring, other, at } => {
                warn!(ring = %ring, other = %other, at = %at, "ring dissolved by command: discarding its data to join another ring");
                self.restart = Some(Restart { join_at: Some(at), directory: Disposal::SetAside });
            }
            Event::JoinDenied { by, refusal } => self.on_denied(by, refusal)?,
            Event::ForeignRing { by, ring } => {
                let fix = "if it was meant to be part of this ring, see its log, decide which data to keep, and see `kvnode dissolve --help`";
                warn!(by = %by, ring = %ring, fix, "split brain: another ring responds at a known address");
            }
            Event::Yielded { to, member } => {
                let fix = service::closure::fix(Closure::Yielded { to });
                tracing::error!(ring = %to, at = %member.addr, fix, "this node's ring was created by accident: yielding to an older one, and closed to clients");
                self.tasks.extend(self.setup.members_file.clone().map(|file| file.yield_to(member)));
                if let Some(path) = self.dir.as_ref().map(yield_file::path) {
                    let own = self.node.id;
                    self.tasks.spawn_blocking(move || yield_file::write(&path, own, to, member));
                }
            }
            Event::ClaimWithdrawn { by } => {
                info!(ring = %by, "the older ring was dissolved: serving clients again");
                if let Some(path) = self.dir.as_ref().map(yield_file::path) {
                    self.tasks.spawn_blocking(move || yield_file::remove(&path));
                }
            }
            Event::MemberUp(node) => info!(member = %node, "member is up"),
            Event::MemberSuspected(node) => warn!(member = %node, "member is not responding"),
            Event::MemberDegraded(node, Degradation::Slow) => {
                warn!(member = %node, "member is much slower than the others and leads no partitions; give it more CPU")
            }
            Event::MemberDegraded(node, Degradation::SmallPackets(size)) => {
                warn!(member = %node, fix = PACKETS_FIX, "only packets up to {size} bytes pass to this member; it leads no partitions")
            }
            Event::MemberOutranked(node, Some(why)) => info!(member = %node, "member avoids leading: {why}"),
            Event::MemberOutranked(node, None) => info!(member = %node, "member may lead again"),
            Event::MemberDead(node) => warn!(member = %node, "member is considered dead"),
            Event::MemberLeft(node) => info!(member = %node, "member left"),
            Event::ProvedDead(node) => {
                info!(member = %node, "member is permanently gone: another process now has its address")
            }
            Event::Replaced { by } => {
                let fix = "no action needed if the other process replaces this one; otherwise give one of them another address";
                return Err(conflict(format!("another process, {by}, answers at this node's address"), fix));
            }
            Event::Retired => {
                return Err(load::removed(self.node.id, self.setup.settings.data_dir.as_deref()));
            }
            Event::MemberRetired(id) => {
                info!(member = %id, "member is retired for good: it has left or was removed")
            }
            Event::RemovalCancelled(node) => {
                warn!(member = %node, "cancelled the pending removal of a member that is in contact again")
            }
            Event::Outdated { by } => {
                warn!(by = %by, "a member remembers later writes of this node than its data directory has");
                // The core has marked the directory, so the next start treats it as an old copy.
                self.restart = Some(Restart { join_at: None, directory: Disposal::Keep });
            }
            Event::FeatureLevelUnsupported { level } => return Err(load::unsupported_level(level)),
            Event::LevelWait { level, silent } => self.on_level_wait(level, &silent),
            Event::MemberTooOld(member) => return Err(too_old(member)),
            Event::FeatureLevelRaised { level } => info!(
                level = level.number(),
                "the ring's feature level was raised: its nodes can no longer run a release without it"
            ),
            Event::HoldEnded => self.on_hold_ended(),
            Event::LayoutChanged(layout) => {
                info!(replicas = layout.copies.get(), placement = %layout.rule, "the ring's layout has changed")
            }
            Event::OldNodeRefused(node) => {
                warn!(node = %node, fix = "upgrade that node", "refused a node whose release does not support the ring's feature level")
            }
            Event::ReplicaDiverged(partition, node) => {
                tracing::error!(partition = %partition, node = %node, fix = "check the memory and the disk of that node, and see 'kvnode verify --differences'", "a replica differs from its majority, which repairs it")
            }
            Event::PartitionDisputed(partition) => {
                tracing::error!(partition = %partition, fix = "see 'kvnode status'", "the replicas of a partition differ, and no majority agrees")
            }
            Event::ReplicaDamaged(partition) => {
                warn!(partition = %partition, "the stored snapshot of a replica is damaged: fetching it from another member")
            }
            Event::AwaitingSeeds(seeds) => self.on_awaiting_seeds(&seeds),
            Event::DiskStalled(true) => {
                let fix = "check the disk and its load";
                warn!(fix, "the disk has stalled: this node gives up leadership")
            }
            Event::DiskStalled(false) => info!("the disk is responsive again"),
            Event::PlacementOverridden(partition, why) => info!("partition {partition} {why}"),
            Event::LinkRelayed { to, via: Some(via) } => {
                let fix = "check the network and the firewalls between the two nodes";
                warn!(member = %to, via = %via, fix, "the direct link to a member is broken: relaying through another")
            }
            Event::LinkRelayed { to, via: None } => {
                info!(member = %to, "no longer relaying messages to a member")
            }
            Event::InvariantViolated(partition, invariant) => {
                let fix = "report this as a bug, and restart the node";
                tracing::error!(partition = %partition, invariant, fix, "an invariant was violated: this replica has stopped")
            }
            Event::PartitionRecovered { partition, recovery_epoch: lineage, keys } => {
                warn!(partition = %partition, lineage, keys, "forced recovery of a partition without a quorum from its remaining data");
            }
        }
        Ok(())
    }

    fn on_joined(&mut self, ring: RingId, is_creator: bool, awaits_level: bool) {
        self.denied = None;
        self.joined.send_replace(true);
        // A node in its level wait reports this too. Otherwise systemd would keep restarting it while it
        // waits for the other members.
        notify::send_state(&notify::ready(self.client_addr_here));
        self.waiting_in = awaits_level.then_some(ring);
        if !awaits_level {
            self.on_serving(ring, is_creator);
        }
    }

    /// The node's level wait has ended, so it now serves.
    fn on_hold_ended(&mut self) {
        if let Some(ring) = self.waiting_in.take() {
            self.denied = None;
            // A ring that needed a level wait is an old one, so this node has not just created it.
            self.on_serving(ring, false);
        }
    }

    /// Announces that the node serves, in the way that suits how it was started. `is_creator` says that it
    /// has just created the ring. `StartMode::Restored` means that its data directory made it a member
    /// already.
    fn on_serving(&mut self, ring: RingId, is_creator: bool) {
        if self.mode == StartMode::JoinOnly {
            return info!(ring = %ring, "joined the ring as a gateway");
        }
        if self.setup.settings.is_dev {
            return welcome::print_address(self.client_addr);
        } else if self.setup.settings.is_rehearsal {
            // This node only holds a backup for `kvnode restore --rehearse`.
            return;
        }
        // A standby has data, so it looks open to a node that joins it, and `warn_if_ring_is_open` would be
        // wrong. It has a warning of its own.
        let awaits_restore = self.setup.settings.core.awaits_restore && self.setup.settings.standby.is_none();
        if awaits_restore && !is_creator && self.mode != StartMode::Restored {
            self.tasks.spawn(warn_if_ring_is_open(self.handle.clone(), ring, self.client_addr));
        }
        if is_creator {
            // If the destination has backups of a former ring, this says why the new ring is closed.
            self.tasks.spawn(self.former_backups.settle(self.api.clone()));
        }
        let role = if is_creator { "creator" } else { "member" };
        let client = self.client_addr;
        let next = format!("kvnode --endpoint {client} status");
        info!(target: SERVING_TARGET, ring = %ring, role, clients = %client, next, "joined the ring and serving");
        welcome::serving(&welcome::WelcomeInfo {
            overlay: self.node.addr,
            clients: client,
            replication_factor: self.setup.settings.core.replication_factor,
            joined: (!is_creator).then(|| host_names(&self.setup.settings.join)),
            is_restored: self.mode == StartMode::Restored,
            data_dir: self.setup.settings.data_dir.clone(),
            ca_file: self.setup.settings.security.as_ref().and_then(|s| s.files.ca.clone()),
            secret_file: self
                .setup
                .settings
                .secret
                .as_ref()
                .map(|s| s.path().unwrap_or("FILE".as_ref()).to_owned()),
        });
    }

    fn on_awaiting_seeds(&mut self, seeds: &[SocketAddr]) {
        let silent = seeds
            .iter()
            .map(SocketAddr::to_string)
            .chain(self.lookup.failures.lock().iter().cloned())
            .collect::<Vec<_>>()
            .join(", ");
        let fix = "start those nodes; for a new ring without them, start this node once with --create";
        info!(silent, fix, "creating no ring while a join address or a former member may have data");
        self.denied = Some(format!("no ring is created while these may have data: {silent} ({fix})"));
    }

    fn on_level_wait(&mut self, level: Level, silent: &[NodeRef]) {
        let silent = silent.iter().map(|member| member.addr.to_string()).collect::<Vec<_>>().join(", ");
        let fix = "start those nodes, or give up lost ones with 'kvnode remove'";
        let (level, needed) = (level.number(), Level::OLDEST.number());
        info!(
            level,
            needed,
            silent,
            fix,
            "not serving before the ring's feature level is raised: waiting for its members"
        );
        self.denied =
            Some(format!("the level is {level}, and these members have not answered: {silent} ({fix})"));
    }

    /// Handles a refusal of this node's request to join. Only one that a retry cannot overcome is an error.
    fn on_denied(&mut self, by: NodeRef, refusal: JoinRefusal) -> Result<(), RunError> {
        match refusal {
            _ if *self.joined.borrow() => {
                warn!(by = %by, ?refusal, "ignored a join rejection: this node is already in a ring");
                Ok(())
            }
            JoinRefusal::NotReady if !self.lookup.addresses.lock().contains(&by.addr) => {
                let cause = "a node that is in no ring answers, but its own address is not a join address. Nodes cannot agree \
                    on a new ring through a virtual address or a load balancer";
                let fix = "use a name that resolves to every node, such as tasks.SERVICE in Swarm, or start one node with --create";
                let text = format!("{cause} ({fix})");
                if self.denied.as_ref() != Some(&text) {
                    warn!(by = %by, fix, "join deferred: {cause}");
                    self.denied = Some(text);
                }
                Ok(())
            }
            JoinRefusal::NotReady | JoinRefusal::FormerRing => {
                let why = if refusal == JoinRefusal::NotReady {
                    "it is not in a ring itself yet"
                } else {
                    "its ring is shutting down, may come back, or has yielded to an older one"
                };
                let text = format!("{by} answered that {why}");
                if self.denied.as_ref() != Some(&text) {
                    info!(by = %by, "join deferred: {why}; retrying");
                    self.denied = Some(text);
                }
                Ok(())
            }
            JoinRefusal::IdTaken => {
                let id = self.node.id;
                let fix = match id.is_durable() {
                    true => "move the data directory away, so that the node starts with a new id",
                    false => "restart the node: it picks a new random id at every start",
                };
                let cause = format!("{by} reports that a member of its ring already has this node's id {id}");
                Err(conflict(cause, fix))
            }
            JoinRefusal::ReplicationFactor { ring } => {
                let ours = self.setup.settings.core.replication_factor;
                let cause = format!(
                    "the ring of {by} has replication factor {ring}, but this node is configured with {ours}"
                );
                let fix = format!(
                    "start with --replication-factor {ring} or without it; 'kvnode replicas' changes a ring's factor"
                );
                Err(conflict(cause, &fix))
            }
        }
    }
}

/// Warns if a node with `--await-restore` has joined a ring that awaits none. The operator may think that
/// this node is in a new ring, and can simply be deleted.
async fn warn_if_ring_is_open(handle: NodeHandle, ring: RingId, client: SocketAddr) {
    if let Ok(Reply::Status(status)) = handle.request(Request::Status).await
        && !status.availability.awaits_restore
    {
        let fix = format!(
            "if it was meant for another ring, run 'kvnode leave --endpoint {client}' before you delete it, and correct --join"
        );
        warn!(ring = %ring, fix, "--await-restore has no effect: this node has joined a running ring, and takes over some of its replicas");
    }
}

fn too_old(member: NodeRef) -> RunError {
    let cause = format!("its member {} does not support feature level {}", member.addr, Level::OLDEST);
    Diagnostic::new(errors::RING_TOO_OLD, "the ring is too old for this release", cause, TOO_OLD_FIX).into()
}

fn conflict(cause: String, fix: &str) -> RunError {
    RunError::Other { code: errors::RING_CONFLICT, cause, fix: fix.to_owned() }
}
