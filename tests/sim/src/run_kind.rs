//! The kinds of runs that the command line can ask for.

/// Which faults a run has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// No faults.
    Steady,
    /// Network faults and pauses.
    Messages,
    /// Nodes come and leave, with mild faults of the network.
    Churn,
    /// Crashes and restarts, in addition to network faults, pauses and churn.
    Crash,
    /// A random subset of the fault types, with random settings: see [`crate::settings::swarm`].
    Swarm,
    /// A random choice among the other profiles, except `Swarm`.
    All,
}

impl Profile {
    /// The profiles by name.
    pub const NAMES: [(&'static str, Profile); 6] = [
        ("steady", Profile::Steady),
        ("messages", Profile::Messages),
        ("churn", Profile::Churn),
        ("crash", Profile::Crash),
        ("swarm", Profile::Swarm),
        ("all", Profile::All),
    ];

    /// Its name.
    pub fn name(self) -> &'static str {
        Profile::NAMES.iter().find(|n| n.1 == self).map_or("all", |n| n.0)
    }
}

/// The workload and script of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// A ring of a given size under load.
    Load,
    /// Like `Load`, on a few keys that are written and deleted often.
    Hot,
    /// A ring of one grows to `nodes` and shrinks to one again, under load.
    GrowShrink,
    /// A ring that loses quorums and undergoes forced recovery.
    Salvage,
    /// A ring of a given size under transactions.
    Transactions,
    /// Varied transactions whose commits are repeated late, also after an upgrade, a restore or a forced
    /// recovery.
    Commits,
    /// A ring of a given size whose clients use collections.
    Collections,
    /// A ring of a given size whose clients compete for locks with Consul's sessions.
    ConsulLocks,
    /// Like `Collections`, beside a collection that gets quotas, and is restored and deleted.
    KeySpaces,
    /// A ring of up to `nodes` that grows and shrinks by starts and signals alone, while clients use keys,
    /// transactions and collections.
    Autoscaler,
    /// A ring of a given size that is followed by chains of backups, while clients change every kind of
    /// entry.
    Deltas,
    /// A ring of a given size under transactions that list and count plain keys, beside writers, snapshots
    /// and backups.
    Listings,
}

impl Scenario {
    /// Whether clients run the transaction workload.
    pub fn uses_transactions(self) -> bool {
        matches!(self, Scenario::Transactions | Scenario::Commits | Scenario::Autoscaler)
    }

    /// Whether clients run the collections workload.
    pub fn uses_collections(self) -> bool {
        matches!(self, Scenario::Collections | Scenario::KeySpaces | Scenario::Autoscaler)
    }
}

/// Where the nodes of a run keep their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// In memory only.
    Memory,
    /// On disk.
    Durable,
    /// They start on the previous release, and are upgraded under load. Those without disks then get them.
    Upgrade,
}

impl Storage {
    /// The values of `--storage`.
    pub const NAMES: [(&'static str, Storage); 3] =
        [("memory", Storage::Memory), ("durable", Storage::Durable), ("upgrade", Storage::Upgrade)];

    /// Its name.
    pub fn name(self) -> &'static str {
        Storage::NAMES.iter().find(|n| n.1 == self).map_or("memory", |n| n.0)
    }
}
