//! The reports on replicas that have differed, and an operator's choice among them.

use crate::Api;
use crate::convert::{node, to_u32};
use crate::error::unexpected;
use auth::{Caller, Permission};
use bytes::Bytes;
use errors::{Diagnostic, abbreviate};
use formats::status::node_list;
use messages::verify::{ComparedReplica, DifferingItem, KeptReport, Provenance};
use messages::{Reply, Request};
use proto::client_api::value_to_wire;
use proto::error::ApiError;
use proto::v1;
use ring::{NodeRef, PartitionId, to_u64};
use std::net::{IpAddr, SocketAddr};
use store::{ItemState, Key};

impl Api {
    /// The reports that this node has kept.
    pub async fn differences(&self) -> Result<v1::DifferencesResponse, ApiError> {
        Ok(v1::DifferencesResponse { reports: self.kept_reports().await?.iter().map(report).collect() })
    }

    /// Makes the replica of the member with the id or address `name` replace those that differ from it.
    pub async fn keep_replica(
        &self,
        partition: u32,
        name: &str,
    ) -> Result<v1::KeepReplicaResponse, ApiError> {
        // The choice needs no permission to read, and a refusal shows only the members.
        let (caller, permission) = (self.handle.caller(), Permission::Administer("verify"));
        // This logs only a refusal. A permitted call is logged when the request below is authorized.
        if !caller.may(permission) {
            caller.authorize(permission)?;
        }
        let reports = self.on_behalf_of(Caller::default()).kept_reports().await?;
        let partition = PartitionId(partition);
        let chosen = chosen_member(&reports, partition, name)?;
        self.call_core(Request::KeepReplica { partition, node: chosen.id }).await?;
        Ok(v1::KeepReplicaResponse { node: Some(node(chosen)) })
    }

    async fn kept_reports(&self) -> Result<Vec<KeptReport>, ApiError> {
        let reply = self.call_core(Request::Differences).await?;
        let Reply::Differences(reports) = reply else { return Err(unexpected(&reply)) };
        Ok(reports)
    }
}

fn chosen_member(reports: &[KeptReport], partition: PartitionId, name: &str) -> Result<NodeRef, Diagnostic> {
    let refused = |cause: String, fix: &str| {
        Diagnostic::new(errors::CHOICE_REFUSED, "no replica was chosen", cause, fix)
    };
    let Some(dispute) = reports.iter().find(|kept| kept.is_disputed && kept.report.partition == partition)
    else {
        let fix = "run 'kvnode verify' to see which partitions are disputed";
        return Err(refused(format!("this node has no report of a dispute in {partition}"), fix));
    };
    let members = dispute.report.groups.iter().flatten().map(|replica| replica.node);
    let is_named = |member: &NodeRef| {
        name.parse().is_ok_and(|id: ring::NodeId| id == member.id)
            || name.parse::<SocketAddr>() == Ok(member.addr)
            || name.parse::<IpAddr>() == Ok(member.addr.ip())
    };
    match members.clone().filter(is_named).collect::<Vec<_>>()[..] {
        [member] => Ok(member),
        _ => {
            let members = node_list(&members.map(node).collect::<Vec<_>>());
            let cause = format!(
                "\"{}\" does not name exactly one replica of {partition}: {members}",
                abbreviate(name)
            );
            Err(refused(cause, "use one of those ids"))
        }
    }
}

fn report(KeptReport { report, age, is_disputed }: &KeptReport) -> v1::DifferenceReport {
    let groups = (0..).zip(&report.groups);
    v1::DifferenceReport {
        partition: report.partition.0,
        age_milliseconds: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        disputed: *is_disputed,
        replicas: groups.flat_map(|(nth, group)| group.iter().map(move |r| replica(nth, r))).collect(),
        items: report.items.iter().map(item).collect(),
        complete: report.is_complete,
    }
}

fn replica(group: usize, replica: &ComparedReplica) -> v1::ComparedReplica {
    v1::ComparedReplica {
        node: Some(node(replica.node)),
        group: to_u32(group),
        independent: replica.provenance == Provenance::Independent,
        copy_of: match replica.provenance {
            Provenance::CopyOf(source) => source.to_string(),
            Provenance::Independent | Provenance::Unknown => String::new(),
        },
        discarded: replica.is_discarded,
    }
}

fn item(DifferingItem { name, states }: &DifferingItem) -> v1::DifferingItem {
    let contents = |state: &ItemState| v1::ItemContents {
        present: true,
        version: name.version(state),
        value: state.value.as_ref().map(value_to_wire),
        value_bytes: to_u64(state.value_bytes),
        checksum: state.hash,
    };
    let contents = states.iter().map(|state| state.as_ref().map(contents).unwrap_or_default()).collect();
    if name.collection.is_ring_collection() {
        return v1::DifferingItem { kind: "internal".to_owned(), contents, ..v1::DifferingItem::default() };
    }
    let bytes = |key: &Key| Bytes::copy_from_slice(key.as_bytes());
    v1::DifferingItem {
        kind: name.kind().to_owned(),
        collection: bytes(&name.collection),
        key: bytes(&name.key),
        contents,
    }
}
