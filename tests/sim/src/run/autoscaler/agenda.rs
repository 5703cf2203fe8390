//! Carries out one step of the autoscaler: starts, signals, second faults and changes of the layout, each at
//! its time.

use super::Autoscaler;
use super::actions::{Action, SecondFault};
use super::exits::Victim;
use crate::cluster::SimTimer;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::network::{address, host};
use crate::process::ProcessKind;
use crate::release::Release;
use crate::run::{POLL_INTERVAL, Run};
use crate::volume::VolumeId;
use core::time::Duration;
use messages::api::layout::LayoutChange;
use messages::{Reply, Request};
use ring::layout::PlacementRule;
use ring::{NodeId, NodeRef, Time};
use std::collections::BTreeSet;

impl<M: Machine> Run<M> {
    /// Runs until the agenda is empty, and every node that got a signal has ended.
    pub(super) fn carry_out_agenda(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        while !a.agenda.is_empty() || !a.victims.is_empty() {
            let now = self.cluster.now();
            let due: Vec<(Time, Action)> = a.agenda.extract_if(.., |(at, _)| *at <= now).collect();
            for (_, action) in due {
                self.perform(a, action)?;
            }
            self.watch_victims(a)?;
            self.count_layout_changes(a);
            let wake_at = a.agenda.iter().map(|(at, _)| *at).fold(now + POLL_INTERVAL, Time::min);
            self.cluster.schedule(wake_at.since(now), SimTimer::Wake);
            while self.cluster.now() < wake_at {
                self.advance()?;
                self.judge_exits(a)?;
            }
        }
        self.refresh_join_addresses()
    }

    fn perform(&mut self, a: &mut Autoscaler, action: Action) -> Result<(), Violation> {
        match action {
            Action::Start { host, volume } => {
                self.cluster.coverage().count("node started");
                let mut seeds = self.seed_hosts();
                // A node that finds itself among its join addresses may create a ring.
                seeds.retain(|seed| *seed != host);
                self.start_host(a, host, volume, &seeds)?;
            }
            Action::Signal { node, grace, restart_after } => {
                if let Some(process) = self.cluster.process_at(node.addr).filter(|p| p.me.id == node.id) {
                    a.victims.push(Victim::new(process, self.cluster.now(), grace, restart_after));
                    let name = if restart_after.is_some() { "eviction" } else { "SIGTERM" };
                    self.cluster.coverage().count(name);
                    self.cluster.request(node.id, Request::Stop)?;
                }
            }
            Action::Inject { fault, duration } => self.inject(a, fault, duration),
            Action::ResumeDisk(volume) => self.cluster.stall_disk(volume, false),
            Action::ChangeLayout => self.ask_for_layout(a)?,
        }
        Ok(())
    }

    pub(super) fn start_host(
        &mut self,
        a: &mut Autoscaler,
        host: u16,
        volume: VolumeId,
        seeds: &[u16],
    ) -> Result<(), Violation> {
        let creates = seeds == [host];
        if let Some(older) = a.plan.older_release {
            // The ring keeps the feature level of its first node.
            let is_old = creates || a.draw.chance(500);
            self.cluster.install(host, if is_old { older } else { Release::Current });
        }
        if !self.is_durable() {
            return self.cluster.start(host, seeds, creates).map(drop);
        }
        let started = self.cluster.start_durable(host, volume, seeds, creates)?;
        started.map(drop).or_else(|exit| violated("restart", format!("host {host} exits: {exit:?}")))
    }

    /// Gives the nodes that are still joining the present members, as a DNS name would.
    fn refresh_join_addresses(&mut self) -> Result<(), Violation> {
        let seeds: Vec<_> = self.seed_hosts().into_iter().map(address).collect();
        let joining: Vec<NodeId> =
            self.cluster.processes().filter(|p| p.ring.is_none()).map(|p| p.me.id).collect();
        joining
            .into_iter()
            .try_for_each(|node| self.cluster.request(node, Request::Seeds(seeds.clone())).map(drop))
    }

    fn inject(&mut self, a: &mut Autoscaler, fault: SecondFault, duration: Duration) {
        let all: Vec<(NodeRef, ProcessKind)> = self.cluster.processes().map(|p| (p.me, p.kind)).collect();
        let Some((node, kind)) = a.draw.pick(&all) else { return };
        let (now, addresses) = (self.cluster.now(), all.iter().map(|(n, _)| n.addr));
        let links = addresses.clone().flat_map(|from| addresses.clone().map(move |to| (from, to)));
        let links = links.filter(|(from, to)| from != to);
        // A stalled disk is left out, because it is noticed only when it has something to sync.
        if matches!(fault, SecondFault::Pause | SecondFault::Isolation | SecondFault::Outage) {
            a.silenced.push((node.id, now..now + duration));
        }
        match (fault, kind) {
            (SecondFault::Pause, _) => self.nemesis.pause_for(&mut self.cluster, node.id, duration),
            (SecondFault::Isolation, _) => {
                let own = links.filter(|(from, to)| *from == node.addr || *to == node.addr);
                self.nemesis.cut_for(&mut self.cluster, "long isolation", own.collect(), duration);
            }
            (SecondFault::StalledDisk, ProcessKind::Durable(volume)) => {
                self.cluster.coverage().count("disk stalled during a step");
                self.cluster.stall_disk(volume, true);
                self.nemesis.record_outage(now, now + duration);
                a.agenda.push((now + duration, Action::ResumeDisk(volume)));
            }
            (SecondFault::Outage | SecondFault::StalledDisk, _) => {
                self.nemesis.cut_for(&mut self.cluster, "network outage", links.collect(), duration);
            }
            (SecondFault::Crash, _) => {
                if !self.may_crash(a, node) {
                    return;
                }
                self.cluster.coverage().count("crash during a step");
                self.cluster.crash(node.id);
                self.nemesis.record_outage(now, now + duration);
                a.crashed.push((node.id, now));
                a.has_killed = true;
                let host = host(node.addr);
                let volume = if let ProcessKind::Durable(volume) = kind { volume } else { host };
                a.agenda.push((now + duration, Action::Start { host, volume }));
            }
        }
    }

    /// Whether a node is to stay, and every partition can bear its crash. A durable node returns with its
    /// votes.
    fn may_crash(&self, a: &Autoscaler, node: NodeRef) -> bool {
        let is_signal = |action: &Action| matches!(action, Action::Signal { node: n, .. } if *n == node);
        let stays = self.running_nodes().contains(&node)
            && a.victims.iter().all(|victim| victim.node != node)
            && !a.agenda.iter().any(|(_, action)| is_signal(action));
        stays
            && (self.is_durable()
                || self.cluster.replication_health(&BTreeSet::from([node.id])).spare_min >= 0)
    }

    fn ask_for_layout(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        let mut change = LayoutChange::default();
        let name = if a.draw.chance(650) {
            let copies: u32 =
                if self.cluster.copies() == 3 { a.draw.pick(&[4, 5, 5, 7]).unwrap_or(5) } else { 3 };
            change.copies = copies.try_into().ok();
            "copies changed"
        } else {
            change.rule =
                a.draw.pick(&[PlacementRule::Scattered, PlacementRule::Scattered, PlacementRule::Successors]);
            "placement rule changed"
        };
        if let Some(node) = a.draw.pick(&self.cluster.serving()) {
            let id = self.call(node.id, Request::ChangeLayout { change, is_dry_run: false })?;
            a.layout_changes.push((id, name));
        }
        Ok(())
    }

    fn count_layout_changes(&mut self, a: &mut Autoscaler) {
        for (id, name) in core::mem::take(&mut a.layout_changes) {
            match self.take_reply(id) {
                None => a.layout_changes.push((id, name)),
                Some(Some(Reply::Layout(report))) if report.is_changed => self.cluster.coverage().count(name),
                Some(_) => {}
            }
        }
    }
}
