//! Coordinates backups and restores on the node that has received the operator's request. Each request is a
//! series of *phases*, and a phase runs one operation on each of several partitions and waits for all
//! results. This file dispatches the requests and collects the results, and the submodules decide what each
//! phase does.
//!
//! For example, `Begin` runs the phases `Pin` and `Confirm`, and replies with the backup's id. The client
//! then reads the backup's *stream* of entries with `BackupRequest::Next`, each of which fetches data in a
//! phase `Pages`.
//!
//! Source: `docs/design/cuts.md`, "Backup and restore" and "Deltas".

mod chain;
mod collection;
mod cut;
mod restore;
mod sources;
mod standby;
mod stream;

use crate::context::Context;
use crate::cut::{Cuts, OpenedChainLink};
use crate::gateway::{Gateway, GatewayOp, OperationResult, Waiter, limits};
use crate::replication::Replicas;
use cut::Cut;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::api::{Failure, Reply, RequestId};
use messages::backup::{BackupOp, BackupOpResult};
use messages::chain::ChainPosition;
use messages::message::{AttemptResult, Rejection};
use rand_core::Rng;
use restore::RestorePhase;
use ring::{NodeRef, PartitionId};
use standby::StandbyPhase;
use std::collections::BTreeMap;
use stream::Streams;

/// The operations of a phase, each with its partition.
type Operations = Vec<(PartitionId, GatewayOp)>;
/// Their results, in the order of arrival.
type Results = Vec<(PartitionId, OperationResult)>;

/// The job id of operations for whose results no phase waits.
const NO_JOB: u64 = 0;

/// What the results of a phase are for.
#[derive(Debug)]
enum Phase {
    /// Each leader pins its partition's state.
    Pin(Cut),
    /// Each leader confirms that its partition has not changed since, so the pins form a cut.
    Confirm(Cut),
    /// Data is read from the pins of the backup with this id.
    Pages(u64),
    /// The partitions report whether they have changed since this chain link.
    Probe(ChainPosition),
    /// A step of loading a backup into this ring.
    Restore(RestorePhase),
    /// A step of a request to this ring as a standby.
    Standby(StandbyPhase),
    /// An operator's step on one collection. `if_aborted` is the error to report if the partition answers
    /// that it was aborted.
    Collection { if_aborted: BackupError },
}

/// What follows a request or a phase.
enum Next {
    /// Start this phase.
    Run(Phase, Operations),
    /// End the request with this reply.
    Reply(Result<BackupReply, BackupError>),
}

/// A phase in progress, which ends when it has `awaited` results.
#[derive(Debug)]
struct Job {
    request: RequestId,
    phase: Phase,
    awaited: usize,
    results: Results,
}

/// The backups and restores that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    jobs: BTreeMap<u64, Job>,
    streams: Streams,
}

impl Backups {
    /// Starts a request. Its reply goes to `id`, at once or after its last phase.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        replicas: &Replicas,
        cuts: &mut Cuts,
        id: RequestId,
        request: BackupRequest,
    ) {
        let next = match request {
            // A backup covers the whole ring, all but some partitions, or one collection (a key space as in
            // etcd).
            BackupRequest::Begin => Cut::new(ctx, None).pin(ctx),
            BackupRequest::BeginPartial { skipped } => Cut::partial(ctx, skipped).pin(ctx),
            BackupRequest::BeginCollection { collection } => {
                // Without an edit, this checks only the collection's name.
                match limits::check_edit(&ctx.config, &collection, None) {
                    Some(failure) => Next::Reply(Err(BackupError::Failed(failure))),
                    None => Cut::new(ctx, Some(collection)).pin(ctx),
                }
            }
            BackupRequest::Administer { collection, step } => {
                collection::begin(ctx, &collection, step).unwrap_or_else(|error| Next::Reply(Err(error)))
            }
            BackupRequest::BeginChainLink { since } => {
                match since.map(|since| chain::decode(ctx, &since)).transpose() {
                    // `Cuts` takes a chain link's cut instead of the phases here, and `on_chain_link_opened`
                    // then replies.
                    Ok(since) => return cuts.begin_chain_link(ctx, id, since),
                    Err(error) => Next::Reply(Err(error)),
                }
            }
            BackupRequest::Probe { since } => match chain::decode(ctx, &since) {
                Ok(since) => chain::probe(ctx, replicas, since),
                Err(error) => Next::Reply(Err(error)),
            },
            BackupRequest::Next { backup } => self.streams.read(ctx, gateway, backup),
            BackupRequest::End { backup } => {
                self.streams.end(ctx, gateway, backup);
                Next::Reply(Ok(BackupReply::Done))
            }
            BackupRequest::BeginRestore { backup, first_version } => {
                restore::begin(ctx, backup, first_version)
            }
            BackupRequest::Load { restore, entries } => restore::load(ctx, restore, entries),
            BackupRequest::FinishRestore { restore } => restore::finish(ctx, restore),
            BackupRequest::Standby(request) => {
                standby::begin(ctx, request).unwrap_or_else(|error| Next::Reply(Err(error)))
            }
            BackupRequest::RaiseRevision { collection, above } => {
                restore::raise_revision(ctx, collection, above)
            }
        };
        self.proceed(ctx, gateway, id, next);
    }

    /// Continues a `BeginChainLink` request once `Cuts` has taken its cut: opens the stream of the base or
    /// delta, and replies.
    pub(crate) fn on_chain_link_opened(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        chain_link: OpenedChainLink,
    ) {
        if let Some((request, since)) = chain_link.request {
            let result = chain::open(ctx, &mut self.streams, since.as_ref(), &chain_link.cut);
            ctx.reply(request, Reply::Backup(Box::new(result)));
        }
        // If there is no stream, the request has timed out or failed, and nothing will read these pins.
        if !self.streams.contains(chain_link.cut.pin.backup) {
            chain::release(ctx, gateway, &chain_link.cut);
        }
    }

    /// Records one partition's result, and ends its phase if that was the last one.
    pub(crate) fn on_result(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        (job_id, partition): (u64, PartitionId),
        result: OperationResult,
    ) {
        let Some(job) = self.jobs.get_mut(&job_id) else { return on_result_without_job(ctx, result) };
        job.results.push((partition, result));
        if job.results.len() == job.awaited
            && let Some(Job { request, phase, results, .. }) = self.jobs.remove(&job_id)
        {
            self.end_phase(ctx, gateway, request, phase, results);
        }
    }

    /// Lets the phase's submodule evaluate its complete results, and goes on as that decides.
    fn end_phase(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        id: RequestId,
        phase: Phase,
        results: Results,
    ) {
        let next = match phase {
            Phase::Pin(cut) => cut.on_pinned(ctx, gateway, results),
            Phase::Confirm(cut) => cut.on_confirmed(ctx, gateway, &mut self.streams, results),
            Phase::Pages(backup) => Next::Reply(self.streams.on_pages(ctx, gateway, backup, results)),
            Phase::Probe(since) => Next::Reply(chain::end_probe(ctx, &since, results)),
            Phase::Restore(phase) => phase.end(ctx, results),
            Phase::Standby(phase) => phase.end(ctx, results).unwrap_or_else(|error| Next::Reply(Err(error))),
            Phase::Collection { if_aborted } => Next::Reply(collection::end(&if_aborted, results)),
        };
        self.proceed(ctx, gateway, id, next);
    }

    /// Replies to the request, or starts its next phase.
    fn proceed(&mut self, ctx: &mut Context, gateway: &mut Gateway, request: RequestId, next: Next) {
        match next {
            Next::Reply(result) => ctx.reply(request, Reply::Backup(Box::new(result))),
            // No result would arrive to end an empty phase.
            Next::Run(phase, operations) if operations.is_empty() => {
                self.end_phase(ctx, gateway, request, phase, Vec::new());
            }
            Next::Run(phase, operations) => {
                let job_id = ctx.next_id();
                self.jobs
                    .insert(job_id, Job { request, phase, awaited: operations.len(), results: Vec::new() });
                for (partition, operation) in operations {
                    gateway.begin(ctx, Waiter::Backup(job_id, partition), partition, operation);
                }
            }
        }
    }

    /// The periodic work: forgets the backups whose client has stopped reading, and looks out for the end of
    /// an awaited restore.
    pub(crate) fn maintain(&mut self, ctx: &mut Context, gateway: &mut Gateway) {
        // The pins of those backups expire by themselves.
        self.streams.expire(ctx);
        // A ring that awaits a restore has no data until that restore begins, so there is nothing to ask
        // before. A demoted ring may be opened again at any time.
        if ctx.awaits_restore() && ctx.members.has_data() || ctx.restore_wait.is_demoted() {
            inspect_random_partition(ctx, gateway);
        }
    }
}

/// Asks a partition whether the ring has been opened. This node refuses clients until it knows that, and if
/// it has no replicas, no log tells it. The operation names no node, so it goes to the leader.
fn inspect_random_partition(ctx: &mut Context, gateway: &mut Gateway) {
    let partition = PartitionId(ctx.rng.next_u32() % ctx.partitions.count());
    let inspect = GatewayOp::Backup(None, Box::new(BackupOp::Inspect));
    gateway.begin(ctx, Waiter::Backup(NO_JOB, partition), partition, inspect);
}

/// Handles a result for which no phase waits. Only the answer to `inspect_random_partition` matters.
fn on_result_without_job(ctx: &mut Context, result: OperationResult) {
    if let Ok(BackupOpResult::Inspected { is_in_use, restore }) = backup_answer(result) {
        ctx.restore_wait.observe(restore, || is_in_use);
    }
}

/// The nodes that have pins of a backup, each with one of the partitions that it has pinned, since an
/// operation must name one. They are not the glossary's holders.
#[derive(Debug, Default)]
struct Holders(BTreeMap<NodeRef, PartitionId>);

impl Holders {
    /// Sends an operation to each node, and ignores the results.
    fn notify(&self, ctx: &mut Context, gateway: &mut Gateway, op: &BackupOp) {
        for (node, partition) in &self.0 {
            let operation = GatewayOp::Backup(Some(*node), Box::new(op.clone()));
            gateway.begin(ctx, Waiter::Backup(NO_JOB, *partition), *partition, operation);
        }
    }
}

/// The same operation for the leader of every partition.
fn on_all_leaders(ctx: &Context, op: &BackupOp) -> Operations {
    ctx.partitions.all().map(|id| (id, GatewayOp::Backup(None, Box::new(op.clone())))).collect()
}

/// The partition's answer to an operation, or the error to report if there is none.
fn answer(result: OperationResult) -> Result<AttemptResult, BackupError> {
    let failure = match result {
        OperationResult::Answered(answer) => return Ok(answer),
        OperationResult::Rejected(Rejection::Full) => Failure::Full,
        OperationResult::Rejected(_) => Failure::Busy,
        OperationResult::Unavailable(waited) => Failure::Unavailable { waited },
        OperationResult::Unknown(waited) => Failure::Unknown { waited },
    };
    Err(BackupError::Failed(failure))
}

/// Like `answer`, for a `BackupOp`.
fn backup_answer(result: OperationResult) -> Result<BackupOpResult, BackupError> {
    let AttemptResult::Backup(answer) = answer(result)? else { return Err(BackupError::Lost) };
    Ok(*answer)
}
