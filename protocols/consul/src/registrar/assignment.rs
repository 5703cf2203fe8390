//! Divides checks and background tasks between the *runners*, which are the nodes that run checks, by
//! rendezvous hashing (Thaler and Ravishankar, 1998).
//!
//! A runner's score for a task is the product of their hashes, and the runner with the highest score does it.
//!
//! Invariant: nodes with the same registry agree on the assignment, and a runner that comes or goes moves
//! only its own share.

use formats::discovery::records::{Id, ProbeRecord};
use formats::discovery::registry::Registry;
use sha2::{Digest, Sha256};
use std::net::{IpAddr, SocketAddr};

/// What a runner does for a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// It runs the check.
    Primary,
    /// It runs the check less often, and only while it is critical, in case the primary cannot reach a target
    /// that has recovered.
    Standby,
}

struct Candidate<'a> {
    /// The runner's name in the registry, which is a socket address. `ip` is taken from it.
    name: &'a str,
    ip: Option<IpAddr>,
    hash: u64,
}

/// The runners, as one of them sees them.
pub(crate) struct Assignment<'a> {
    own: &'a str,
    candidates: Vec<Candidate<'a>>,
}

/// The same number on every node and in every release.
pub(crate) fn hash(id: &Id) -> u64 {
    let digest = Sha256::new().chain_update(&id.node).chain_update("/").chain_update(&id.local).finalize();
    digest.iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

impl<'a> Assignment<'a> {
    pub(crate) fn new(registry: &'a Registry, own: &'a str) -> Assignment<'a> {
        Assignment::among(registry.runners.iter().map(|(id, _)| id), own)
    }

    fn among(runners: impl Iterator<Item = &'a Id>, own: &'a str) -> Assignment<'a> {
        let candidate = |id: &'a Id| Candidate {
            name: &id.node,
            ip: id.node.parse().ok().map(|address: SocketAddr| address.ip()),
            // An odd factor loses no bits of the task's hash in the product.
            hash: hash(id) | 1,
        };
        Assignment { own, candidates: runners.map(candidate).collect() }
    }

    /// Whether this runner does a task that any runner can do.
    pub(crate) fn owns(&self, task: &Id) -> bool {
        let task = hash(task);
        self.candidates.iter().max_by_key(|c| c.hash.wrapping_mul(task)).is_some_and(|c| c.name == self.own)
    }

    /// Whether a check calls the loopback address of the machine `local_to`, and the runner there that could
    /// reach it is gone. The check's state then says nothing about its target.
    pub(crate) fn is_stranded(&self, probe: &ProbeRecord, local_to: Option<IpAddr>) -> bool {
        let was_local =
            probe.reached_by.parse().is_ok_and(|runner: SocketAddr| Some(runner.ip()) == local_to);
        was_local && self.candidates.iter().all(|c| c.ip != local_to)
    }

    /// This runner's duty for a check, or `None` if it is not among the first two, or is not in the registry.
    /// `local_to` is the machine whose loopback address the check calls, if it calls one.
    ///
    /// A runner on that machine comes first. Among equals, the runner that last got no response comes last,
    /// and the one that last reached the target comes first. The score decides the rest.
    pub(crate) fn duty(&self, check: &Id, probe: &ProbeRecord, local_to: Option<IpAddr>) -> Option<Duty> {
        let check = hash(check);
        let rank = |c: &Candidate<'_>| {
            (
                local_to.is_some() && c.ip == local_to,
                c.name != probe.failed_at,
                c.name == probe.reached_by,
                c.hash.wrapping_mul(check),
            )
        };
        let own = rank(self.candidates.iter().find(|c| c.name == self.own)?);
        let ahead = self.candidates.iter().filter(|c| rank(c) > own).take(2).count();
        [Duty::Primary, Duty::Standby].get(ahead).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The position of the one primary among `count` runners.
    fn primary(count: usize, check: usize, failed_at: &str, local_to: Option<IpAddr>) -> usize {
        let runners: Vec<Id> = (0..count).map(|i| Id::new(&format!("10.2.1.{i}:14195"), "")).collect();
        let (check, probe) = (
            Id::new("n", &check.to_string()),
            ProbeRecord { failed_at: failed_at.into(), ..ProbeRecord::default() },
        );
        let duty =
            |i: &usize| Assignment::among(runners.iter(), &runners[*i].node).duty(&check, &probe, local_to);
        let primaries: Vec<usize> = (0..count).filter(|i| duty(i) == Some(Duty::Primary)).collect();
        assert_eq!(primaries.len(), 1);
        primaries[0]
    }

    #[test]
    fn checks_spread_evenly_and_only_those_of_a_lost_runner_move() {
        let mut shares = [0; 4];
        for check in 0..1000 {
            let before = primary(4, check, "", None);
            shares[before] += 1;
            assert!(before == 3 || primary(3, check, "", None) == before);
        }
        assert!(shares.iter().all(|share| (200..300).contains(share)), "{shares:?}");
    }

    #[test]
    fn the_one_runner_that_reaches_a_target_keeps_it_and_is_missed() {
        let runners = [0, 1, 2].map(|i| Id::new(&format!("10.2.1.{i}:14195"), ""));
        let probe = ProbeRecord { reached_by: runners[2].node.clone(), ..ProbeRecord::default() };
        let (all, local) = (Assignment::among(runners.iter(), &probe.reached_by), Some([10, 2, 1, 2].into()));
        assert!(
            (0..20).all(|i| all.duty(&Id::new("n", &i.to_string()), &probe, None) == Some(Duty::Primary))
        );
        let rest = Assignment::among(runners[..2].iter(), "");
        assert!(
            rest.is_stranded(&probe, local)
                && !rest.is_stranded(&probe, None)
                && !all.is_stranded(&probe, local)
        );
    }

    #[test]
    fn a_runner_that_failed_is_avoided_unless_only_it_can_reach_the_target() {
        for check in 0..20 {
            assert_ne!(primary(3, check, "10.2.1.0:14195", None), 0);
            assert_eq!(primary(1, check, "10.2.1.0:14195", None), 0);
            assert_eq!(primary(3, check, "10.2.1.0:14195", Some([10, 2, 1, 0].into())), 0);
        }
    }
}
