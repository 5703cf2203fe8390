//! The faults that the nemesis can inject, and from which a swarm run chooses.

/// A fault that the nemesis can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// One node is partitioned from all others.
    Isolate,
    /// The network is partitioned into halves.
    Halves,
    /// The network is partitioned into two groups of random size.
    Split,
    /// An asymmetric partition: one node can only send, or only receive.
    OneWay,
    /// A partial partition: only the link between two nodes is cut.
    Partial,
    /// All traffic to and from one node is delayed.
    Clog,
    /// The messages of one link, or those of one kind, are held back and then delivered.
    Hold,
    /// One node takes a fixed time per input, so its inputs queue up.
    Slow,
    /// A process is paused.
    Pause,
    /// A leader lags, and is paused until it is deposed. Its links then heal one by one.
    StaggeredPause,
    /// A proxy sends commits a second time, without marking them as repetitions.
    Proxy,
    /// A clock jumps forward, or freezes while its node keeps running.
    ClockJump,
    /// A new node joins.
    Join,
    /// A node is asked to leave.
    Leave,
    /// Nodes crash and restart with empty memory.
    Crash,
    /// Nodes falsely suspect a live member.
    WrongSuspicion,
}
