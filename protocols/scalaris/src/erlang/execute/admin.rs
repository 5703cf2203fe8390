//! Answers the administrative calls of Scalaris' Erlang and Java clients: information about the process and
//! its ring, virtual nodes, and stopping the process, which Scalaris calls a *VM*.
//!
//! Results are written as Erlang terms. `tagged("a")` begins the pair `{a, _}`, and `nil` ends a list that
//! `begin_list` has begun.

use super::Execution;
use super::results::{ResultFormat, reserve_value};
use crate::api::latencies::{LatencySummary, unix_seconds};
use crate::api::process::{
    ERLANG_VERSION, has_partner, members_alive, node_status, other_processes, resident_bytes, version,
    virtual_nodes,
};
use crate::call::{MonitorCall, VmCall};
use crate::erlang::call::{AdminCall, Encoding};
use crate::erlang::error::malformed;
use crate::erlang::term::Writer;
use crate::erlang::value::write_value;
use crate::server::Server;
use messages::api::{NodeStatus, Phase};
use proto::error::ApiError;
use ring::Position;
use runtime::offload;
use std::net::IpAddr;
use store::{Change, ChangeOutcome, Record, Value};

impl Execution<'_> {
    pub(super) async fn admin(&self, call: AdminCall, out: &mut Writer) -> Result<(), ApiError> {
        if let Some(permission) = call.permission() {
            self.api.handle().caller().authorize(permission)?;
        }
        let (api, nodes) = (&self.api, &self.server.nodes);
        match call {
            AdminCall::ReplicationFactor => _ = out.integer(node_status(api).await?.replication_factor),
            AdminCall::Vm(VmCall::GetVersion) => _ = out.string(&version(self.api.info())),
            AdminCall::Vm(VmCall::GetInfo) => self.process_info(out),
            AdminCall::Vm(VmCall::NumberOfNodes) => _ = out.integer(nodes.names(api).await?.len()),
            AdminCall::Vm(VmCall::GetNodes) => _ = out.strings(&nodes.names(api).await?),
            AdminCall::Vm(VmCall::AddNodes(count)) => {
                let (added, failed) = virtual_nodes(api.info())?.add(count).await;
                out.tuple(2)
                    .strings(&added)
                    .list(failed.len(), &failed, |out, why| _ = out.tagged("error").string(why));
            }
            AdminCall::Vm(VmCall::ShutdownNodes(selection)) => nodes.stop(api, selection, out).await?,
            AdminCall::Vm(VmCall::GetOtherVms(max)) => self.other_processes(max, out).await?,
            // A *partner* is another process that could take this one's data.
            AdminCall::Vm(VmCall::ShutdownVm) if !has_partner(api).await? => _ = out.atom("no_partner_found"),
            AdminCall::Vm(VmCall::ShutdownVm) | AdminCall::Stop => {
                virtual_nodes(api.info())?.shut_down();
                out.atom("ok");
            }
            AdminCall::Vm(VmCall::KillVm) => {
                virtual_nodes(api.info())?.kill();
                out.atom("ok");
            }
            AdminCall::Monitor(MonitorCall::NodeInfo) => {
                let count = nodes.names(api).await?.len();
                self.write_versions(out.begin_list(3));
                out.tagged("dht_nodes").integer(count).nil();
            }
            AdminCall::Monitor(MonitorCall::ServiceInfo) => {
                let members = members_alive(&self.api).await?;
                let load: u64 = members.iter().map(|member| member.info.keys).sum();
                out.begin_list(2)
                    .tagged("total_load")
                    .integer(load)
                    .tagged("nodes")
                    .integer(members.len())
                    .nil();
            }
            AdminCall::Monitor(MonitorCall::Performance) => {
                write_latencies(out, &self.server.latencies.summaries(unix_seconds()))
            }
            AdminCall::RingSize => _ = out.integer(node_status(api).await?.members_alive),
            AdminCall::CheckRing => write_ring_check(out, &*node_status(api).await?),
            AdminCall::RangeRead { from, to } => self.range_read(from, to, out).await?,
            AdminCall::Sum(numbers) => write_value(out, &sum(numbers)?, self.non_finite),
        }
        Ok(())
    }

    /// Appends the two versions, as elements of a list that the caller has begun.
    fn write_versions(&self, out: &mut Writer) {
        out.tagged("scalaris_version")
            .string(&version(self.api.info()))
            .tagged("erlang_version")
            .string(ERLANG_VERSION);
    }

    fn process_info(&self, out: &mut Writer) {
        let info = self.api.info();
        // The Java client reads these as `int`, and throws on larger numbers.
        let capped = |number: u128| i32::try_from(number).unwrap_or(i32::MAX);
        self.write_versions(out.begin_list(8));
        out.tagged("mem_total").integer(capped(resident_bytes().into()));
        out.tagged("uptime").integer(capped(info.started.elapsed().as_millis()));
        out.tagged("erlang_node").atom(self.node_name);
        write_ip(out.tagged("ip"), info.overlay_addr.ip());
        out.tagged("port")
            .integer(info.overlay_addr.port())
            .tagged("yaws_port")
            .integer(info.client_addr.port())
            .nil();
    }

    /// The member table has no Erlang node names, so each peer is reported with this node's name and its own
    /// IP address.
    async fn other_processes(&self, max: usize, out: &mut Writer) -> Result<(), ApiError> {
        let mut others = other_processes(&members_alive(&self.api).await?, self.api.info().client_addr);
        others.truncate(max);
        out.list(others.len(), others, |out, other| {
            let ip = other.client_addr.ip();
            write_ip(out.tuple(4).atom(&format!("{}@{ip}", self.server.names.alive())), ip);
            out.integer(other.overlay_addr.port()).integer(other.client_addr.port());
        });
        Ok(())
    }

    async fn range_read(&self, from: Position, to: Position, out: &mut Writer) -> Result<(), ApiError> {
        let listing = Server::new(&self.api).list_replicas(from, to).await?;
        offload::charge(listing.entries.iter().map(|entry| entry.value.as_bytes().len()).sum()).await;
        listing.entries.iter().try_for_each(|entry| reserve_value(self.api.account(), &entry.value))?;
        let format = ResultFormat { encoding: Encoding::Packed, non_finite: self.non_finite };
        out.tagged(if listing.is_complete { "ok" } else { "timeout" });
        out.list(listing.entries.len(), &listing.entries, |out, entry| {
            format.write_value(out.tuple(5).integer(entry.position), &entry.value);
            // The fields for the write lock and the read locks stay empty, because a scan reports no locks.
            out.atom("false").integer(0).integer(entry.version);
        });
        Ok(())
    }
}

fn write_ip(out: &mut Writer, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => ip.octets().into_iter().fold(out.tuple(4), |out, part| out.integer(part)),
        IpAddr::V6(ip) => ip.segments().into_iter().fold(out.tuple(8), |out, part| out.integer(part)),
    };
}

/// Writes the means and the deviations of the latency, each as a series over buckets of time. The newest
/// bucket comes first, because the Java client takes the first as the current one.
fn write_latencies(out: &mut Writer, buckets: &[LatencySummary]) {
    let series = |out: &mut Writer, of: fn(&LatencySummary) -> f64| {
        out.list(buckets.len(), buckets.iter().rev(), |out, bucket| {
            _ = out.tuple(2).integer(bucket.start_s * 1000).float(of(bucket))
        });
    };
    series(out.begin_list(2).tagged("latency_avg"), |bucket| bucket.mean_ms);
    series(out.tagged("latency_stddev"), |bucket| bucket.deviation_ms);
    out.nil();
}

fn write_ring_check(out: &mut Writer, status: &NodeStatus) {
    let problem = if status.phase != Phase::Member {
        "this node is not a member of a ring"
    } else if status.partitions_without_quorum > 0 {
        "some partitions have no quorum"
    } else if status.members_suspected > 0 || status.partitions_awaited > 0 {
        "the ring's membership is changing"
    } else if !status.is_fully_replicated && status.members_alive >= usize::from(status.replication_factor) {
        "some partitions lack a replica"
    } else {
        out.atom("ok");
        return;
    };
    out.tagged("error").string(problem);
}

/// Adds numbers with the store's own arithmetic.
fn sum(numbers: Vec<Value>) -> Result<Value, ApiError> {
    numbers.into_iter().try_fold(Value::int(0), |sum, by| {
        match (Change::AddOnNumber { by }).apply(&Record { version: 0, value: Some(sum.clone()) }, usize::MAX)
        {
            ChangeOutcome::Write(Some(next)) => Ok(next),
            ChangeOutcome::Write(None) | ChangeOutcome::Unchanged => Ok(sum),
            ChangeOutcome::Refused(_) => Err(malformed("the elements must be numbers of at most 64 KiB")),
        }
    })
}
