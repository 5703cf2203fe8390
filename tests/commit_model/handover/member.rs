//! One member: its replicas of the two partitions, and of their shared log.

use core::cmp::Ordering;
use core::hash::{Hash, Hasher};
use core::ops::Deref;
use paxos::shared::{SharedTable, TableRow};
use paxos::{Part, SharedOp};
use ring::PartitionId;

pub(super) const PARTITIONS: [u8; 2] = [0, 1];
const ENTRIES_MAX: usize = 11;

/// A short list that can be copied.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Log<T> {
    len: u8,
    entries: [T; ENTRIES_MAX],
}

impl<T> Log<T> {
    /// The index of the last entry. The first has index 1.
    pub(super) fn end(&self) -> u8 {
        self.len
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() == ENTRIES_MAX
    }

    pub(super) fn push(&mut self, entry: T) {
        self.entries[usize::from(self.len)] = entry;
        self.len += 1;
    }

    pub(super) fn after(&self, index: u8) -> &[T] {
        &self[usize::from(index.min(self.len))..]
    }

    pub(super) fn up_to(mut self, index: u8) -> Log<T> {
        self.len = self.len.min(index);
        self
    }

    /// The index of the last entry of this kind, or 0.
    pub(super) fn last_index_of(&self, is_wanted: impl Fn(&T) -> bool) -> u8 {
        (1..=self.len).rfind(|index| is_wanted(&self[usize::from(index - 1)])).unwrap_or(0)
    }
}

impl<T> Deref for Log<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.entries[..usize::from(self.len)]
    }
}

impl<T: Hash> Hash for Log<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl<T: Eq> PartialEq for Log<T> {
    fn eq(&self, other: &Log<T>) -> bool {
        **self == **other
    }
}

impl<T: Eq> Eq for Log<T> {}

impl<T: Ord> PartialOrd for Log<T> {
    fn partial_cmp(&self, other: &Log<T>) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Ord> Ord for Log<T> {
    fn cmp(&self, other: &Log<T>) -> Ordering {
        (**self).cmp(other)
    }
}

/// An entry of a partition. Each write has its own number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Command {
    #[default]
    Join,
    Release,
    /// A write to partition 0.
    Put(u8),
    /// A joint entry that writes both partitions.
    Transfer(u8),
}

impl Command {
    pub(super) fn is_write(self) -> bool {
        matches!(self, Command::Put(_) | Command::Transfer(_))
    }
}

/// An entry of the shared log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Op {
    #[default]
    Unused,
    /// It has the ballot.
    NewLeader(u8),
    /// A write, with its index in each partition. That is 0 where it has no part.
    Parts(Command, [u8; 2]),
    /// It has the partition and the index of the `Join`.
    Adopt(u8, u8),
    Cancel(u8, u8),
    Release(u8),
}

impl Op {
    /// The index and the command of its part for a partition.
    pub(super) fn part(self, partition: u8) -> Option<(u8, Command)> {
        let Op::Parts(command, indexes) = self else { return None };
        let index = indexes[usize::from(partition)];
        (index > 0).then_some((index, command))
    }

    fn real(self) -> Option<SharedOp<Command>> {
        let id = |partition: u8| PartitionId(partition.into());
        let part = |partition| {
            self.part(partition).map(|(index, command)| Part::new(id(partition), index.into(), command))
        };
        Some(match self {
            Op::Unused | Op::NewLeader(_) => return None,
            Op::Parts(..) => SharedOp::Parts(PARTITIONS.into_iter().filter_map(part).collect()),
            Op::Adopt(partition, join) => SharedOp::Adopt(vec![(id(partition), join.into())]),
            Op::Cancel(partition, join) => SharedOp::Cancel(vec![(id(partition), join.into())]),
            Op::Release(partition) => SharedOp::Release(vec![id(partition)]),
        })
    }
}

/// A [`TableRow`] that can be hashed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Row {
    pub(super) index: u8,
    pub(super) is_joined: bool,
}

impl Row {
    /// The last index before the release, if there is one.
    fn last_part(self) -> u8 {
        self.index.saturating_sub(u8::from(!self.is_joined))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Health {
    #[default]
    Intact,
    /// It has its log, but no records, and sends nothing.
    Damaged,
    /// A salvage has restarted the partition in its own log, above all indexes of the model.
    Salvaged,
}

/// A replica of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Replica {
    /// The entries that it knows to be decided.
    pub(super) log: Log<Command>,
    /// Its vote for the next entry of its own log.
    pub(super) accepted: Option<Command>,
    pub(super) health: Health,
}

impl Replica {
    pub(super) fn is_intact(&self) -> bool {
        self.health == Health::Intact
    }

    /// The index of its membership.
    pub(super) fn membership(&self) -> u8 {
        self.log.last_index_of(|command| !command.is_write())
    }

    pub(super) fn is_joined(&self) -> bool {
        let last = self.log.iter().rfind(|command| !command.is_write());
        self.health != Health::Salvaged && last == Some(&Command::Join)
    }

    pub(super) fn has_reached(&self, index: u8) -> bool {
        self.health == Health::Salvaged || self.log.end() >= index
    }

    /// Whether the shared log has decided one of its writes after this index.
    pub(super) fn has_parts_after(&self, index: u8) -> bool {
        let was_joined = |end| Replica { log: self.log.up_to(end), ..*self }.is_joined();
        (index..self.log.end()).any(|end| self.log[usize::from(end)].is_write() && was_joined(end))
    }
}

/// What a member writes to its WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Stored {
    pub(super) replicas: [Replica; 2],
    /// The shared log. The entries up to `chosen` may be truncated, but are kept here to compare two logs.
    pub(super) shared: Log<Op>,
    pub(super) chosen: u8,
    pub(super) table: [Row; 2],
    pub(super) promised: u8,
    /// The ballot under which it has accepted `shared`.
    pub(super) ballot: u8,
}

impl Stored {
    pub(super) fn replica(&self, partition: u8) -> &Replica {
        &self.replicas[usize::from(partition)]
    }

    pub(super) fn row(&self, partition: u8) -> Row {
        self.table[usize::from(partition)]
    }

    pub(super) fn undecided(&self) -> &[Op] {
        self.shared.after(self.chosen)
    }

    /// The index of the last `NewLeader` entry.
    pub(super) fn term_start(&self) -> u8 {
        self.shared.last_index_of(|op| matches!(op, Op::NewLeader(_)))
    }

    /// Whether it has the entries of the other's shared log up to this index.
    pub(super) fn agrees_with(&self, other: &Stored, index: u8) -> bool {
        let end = usize::from(index);
        self.shared.get(..end).is_some_and(|entries| Some(entries) == other.shared.get(..end))
    }

    /// Whether it could not apply the partition's next part.
    pub(super) fn is_unusable(&self, partition: u8) -> bool {
        let replica = self.replica(partition);
        replica.health == Health::Damaged || !replica.has_reached(self.row(partition).index)
    }

    /// Whether a replica has what it needs to skip to the other's table, which itself supplies a release.
    pub(super) fn has_data_for(&self, other: &Stored, partition: u8) -> bool {
        let (replica, row) = (self.replica(partition), other.row(partition));
        replica.has_reached(row.index.saturating_sub(u8::from(replica.is_joined() && !row.is_joined)))
    }

    /// Whether a replica has neither lost a part, nor overtaken the shared log by catching up from another
    /// replica.
    pub(super) fn is_level(&self, partition: u8) -> bool {
        let replica = self.replica(partition);
        let is_overtaken = |op: &Op| op.part(partition).is_some_and(|(index, _)| replica.has_reached(index));
        !self.is_unusable(partition)
            && !replica.has_parts_after(self.row(partition).last_part())
            && !self.undecided().iter().any(is_overtaken)
    }

    /// What a survey reports: whether a replica seems to have all parts that the shared log has decided, and
    /// none that it lacks.
    pub(super) fn is_in_step(&self, partition: u8) -> bool {
        let (replica, decided) = (self.replica(partition), self.row(partition).last_part());
        if replica.log.end() <= decided || !replica.is_joined() {
            return replica.log.end() >= decided;
        }
        let mut later = *self;
        for op in self.undecided() {
            later.apply_to_table(*op);
        }
        let (row, join) = (later.row(partition), replica.membership());
        replica.log.end() <= if join > row.index { join } else { row.last_part() }
    }

    /// The index of the partition's `Join`, if the table has neither adopted nor cancelled it.
    pub(super) fn open_join(&self, partition: u8) -> Option<u8> {
        let replica = self.replica(partition);
        (replica.is_joined() && self.row(partition).index < replica.membership())
            .then(|| replica.membership())
    }

    /// Applies an entry with the real table. Returns false if that refuses it.
    pub(super) fn apply_to_table(&mut self, op: Op) -> bool {
        let Some(op) = op.real() else { return true };
        let real = |(id, row): (u32, Row)| {
            (PartitionId(id), TableRow { index: row.index.into(), is_joined: row.is_joined })
        };
        let mut table: SharedTable = (0..).zip(self.table).map(real).collect();
        let is_applied = table.apply(&op);
        self.table = [0, 1].map(|id| {
            let TableRow { index, is_joined } = table.row(PartitionId(id));
            Row { index: u8::try_from(index).expect("the logs are short"), is_joined }
        });
        is_applied
    }
}

/// What the leader of the shared log does for a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Mirror {
    #[default]
    Follows,
    Leads,
    /// It has proposed the release.
    Sealed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Member {
    pub(super) is_lost: bool,
    pub(super) is_leader: bool,
    pub(super) mirrors: [Mirror; 2],
    pub(super) now: Stored,
    /// What it has synced, if it can still crash.
    pub(super) disk: Option<Stored>,
}

impl Member {
    pub(super) fn is_serving(&self) -> bool {
        self.is_leader && self.now.chosen >= self.now.term_start()
    }

    pub(super) fn mirror(&self, partition: u8) -> Mirror {
        self.mirrors[usize::from(partition)]
    }

    pub(super) fn sync(&mut self) {
        if let Some(disk) = &mut self.disk {
            *disk = self.now;
        }
    }

    pub(super) fn step_down(&mut self) {
        (self.is_leader, self.mirrors) = (false, [Mirror::Follows; 2]);
    }
}
