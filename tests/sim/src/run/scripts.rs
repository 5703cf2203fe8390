//! Scripted scenarios: growing and shrinking a ring, and quorum loss followed by forced recovery.

use super::{FORM_TIME, HEAL_TIME, LOAD_TIME, Run, SWEEP_TIME};
use crate::client_history::ClientAction;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::network::host;
use crate::run_kind::Profile;
use core::time::Duration;
use messages::Request;
use messages::api::RecoveryReport;
use store::Key;

impl<M: Machine> Run<M> {
    pub(super) fn grow_and_shrink(&mut self) -> Result<(), Violation> {
        self.form(1)?;
        self.start_load();
        for nodes in 2..=usize::from(self.settings.nodes) {
            let host = u16::try_from(nodes).unwrap_or(u16::MAX);
            self.cluster.start(host, &[1], false)?;
            self.until_with_heal_fallback("the ring did not grow", |r| r.cluster.serving().len() == nodes)?;
            if self.workload.draw().chance(700) {
                self.until_with_heal_fallback("the ring did not settle", |r| {
                    r.why_not_converged().is_none()
                })?;
            }
        }
        self.until_with_heal_fallback("the grown ring did not settle", |r| r.why_not_converged().is_none())?;
        for nodes in (1..self.settings.nodes).rev() {
            let serving = self.cluster.serving();
            let Some(node) = self.workload.draw().pick(&serving) else { break };
            self.cluster.request(node.id, Request::Leave)?;
            self.until_with_heal_fallback("a node did not leave", |r| {
                r.cluster.processes().count() == usize::from(nodes)
            })?;
        }
        self.until_with_heal_fallback("the shrunk ring did not settle", |r| r.why_not_converged().is_none())?;
        // Verify that the last node holds all data, before healing grows the ring again.
        let keys: Vec<Key> = self.history.by_key().into_keys().collect();
        self.is_loading = false;
        self.until(HEAL_TIME, "the clients did not finish", |r| r.open.is_empty())?;
        self.require_success(&keys, |_, _| ClientAction::Get)
    }

    /// Runs until `is_done`, first under faults and then, if necessary, without them. In a ring of two every
    /// fault affects both nodes, so faults can block convergence or a leave indefinitely.
    pub(super) fn until_with_heal_fallback(
        &mut self,
        otherwise: &str,
        is_done: impl Fn(&mut Run<M>) -> bool + Copy,
    ) -> Result<(), Violation> {
        if self.is_in_time(FORM_TIME, is_done)? {
            return Ok(());
        }
        self.nemesis.suspend(&mut self.cluster, FORM_TIME)?;
        self.until(FORM_TIME, otherwise, is_done)?;
        self.nemesis.suspend(&mut self.cluster, Duration::ZERO)?;
        self.cluster.network().set_conditions(self.settings.network);
        Ok(())
    }

    /// Crashes enough nodes at once to lose quorums, probes the keys, and forces recovery. All replicas have
    /// caught up beforehand, so no data may be lost.
    pub(super) fn lose_and_salvage(&mut self) -> Result<(), Violation> {
        self.form(self.settings.nodes)?;
        self.start_load();
        self.until(LOAD_TIME, "the clients did not finish", Run::is_load_over)?;
        self.is_loading = false;
        if self.settings.profile == Profile::Steady {
            // Let the last accepts reach all replicas.
            self.run_for(Duration::from_secs(3))?;
        } else {
            // Let lagging replicas catch up.
            self.nemesis.suspend(&mut self.cluster, Duration::ZERO)?;
            self.until(HEAL_TIME, "the ring did not heal", |r| r.why_not_converged().is_none())?;
            self.run_for(SWEEP_TIME)?;
        }
        self.lose_quorums_and_salvage()
    }

    /// The loss and the forced recovery, unless the ring is too small for them.
    pub(super) fn lose_quorums_and_salvage(&mut self) -> Result<(), Violation> {
        let replicas = usize::from(self.settings.config.replication_factor);
        let nodes =
            self.cluster.processes().map(|p| host(p.me.addr)).fold(u16::from(self.settings.nodes), u16::max);
        let least = self.settings.losses_max() + 1;
        let most = replicas.saturating_sub(1);
        if self.cluster.processes().count() < replicas || least > most {
            return Ok(());
        }
        let lost = least + self.workload.draw().index(most - least + 1);
        for _ in 0..lost {
            let serving = self.cluster.serving();
            let Some(node) = self.workload.draw().pick(&serving) else { break };
            self.cluster.crash(node.id);
        }
        self.run_for(self.settings.config.dead_after * 4)?;
        let keys: Vec<Key> = self.history.by_key().into_keys().collect();
        let failed = self.count_failed_reads(&keys)?;
        let serving = self.cluster.serving();
        let Some(node) = self.workload.draw().pick(&serving) else {
            return violated("I6", "no node is serving after the loss".to_owned());
        };
        let dry_run = self.salvage(node.id, true)?;
        if failed == 0 && dry_run.partitions == 0 {
            // No partition lost its quorum.
            return Ok(());
        }
        let report = self.salvage(node.id, false)?;
        let expected =
            RecoveryReport { keys: report.keys, recovery_epoch: report.recovery_epoch, ..dry_run.clone() };
        if report != expected
            || report.recovery_epoch != 1
            || report.partitions == 0
            || report.sources_lost > 0
        {
            return violated("salvage", format!("the dry run reported {dry_run:?}, the real run {report:?}"));
        }
        self.cluster.coverage().count("forced recovery");
        let hosts: Vec<u16> = (1..=nodes).collect();
        for i in 0..lost {
            let host = nodes + 1 + u16::try_from(i).unwrap_or(0);
            self.cluster.start(host, &hosts, false)?;
        }
        self.until(HEAL_TIME, "the ring did not converge after forced recovery", |r| {
            r.why_not_converged().is_none()
        })
    }

    /// Reads every key once and returns the number of failed reads.
    fn count_failed_reads(&mut self, keys: &[Key]) -> Result<usize, Violation> {
        let first = self.history.len();
        for key in keys {
            let serving = self.cluster.serving();
            if let Some(node) = self.workload.draw().pick(&serving) {
                self.issue(self.settings.clients, key.clone(), ClientAction::Get, node.id)?;
            }
        }
        let limit = self.settings.config.operation_deadline * 3;
        self.until(limit, "a request was never answered", |r| r.open.is_empty())?;
        Ok(self.history.iter().skip(first).filter(|(_, op)| !op.outcome.is_answered()).count())
    }

    fn salvage(&mut self, node: ring::NodeId, is_dry: bool) -> Result<RecoveryReport, Violation> {
        self.recovery_report = None;
        self.cluster.request(node, Request::ForceRecovery { is_dry_run: is_dry })?;
        self.until(HEAL_TIME, "forced recovery did not finish", |r| r.recovery_report.is_some())?;
        Ok(self.recovery_report.take().unwrap_or_default())
    }
}
