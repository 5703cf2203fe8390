//! Fills the metrics history with this node's samples and those of the other members. The same polls collect
//! what the findings about those members need (`member_reports`).
//!
//! Invariant: polling costs at most five calls per second, whatever the size of the ring, and fewer than two
//! while this node's dashboard is closed.

use crate::Api;
use crate::info::ServerInfo;
use crate::member_reports::{BackupFindings, MemberReport};
use crate::resources::ResourceMeter;
use messages::api::NodeStatus;
use messages::{Reply, Request};
use proto::v1::{Member, Resources, Sample};
use std::collections::BTreeMap;
use std::time::Duration;
use telemetry::moment::Moment;
use telemetry::recent::ActivityReport;
use telemetry::samples::{NODES_MAX, SAMPLE_INTERVAL, with_local_times};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Limit on other nodes polled per interval.
const CALLS_PER_INTERVAL_MAX: usize = 25;
/// The same without an open dashboard. The findings about other nodes still need these polls.
const UNVIEWED_CALLS_MAX: usize = 8;
/// This many nodes are polled back to back, and the rest with pauses. Otherwise nodes that share CPUs would
/// all be delayed at the same moment.
const CALL_BURST_MAX: usize = 8;
const CALL_PAUSE: Duration = Duration::from_millis(200);
/// Timeout for polling a nearby node.
const CALL_DEADLINE: Duration = Duration::from_millis(900);

/// Takes this node's samples and polls the other members for theirs, until `shutdown`. One task does both,
/// because waking an idle process costs more than the work itself.
pub async fn sample_periodically(api: Api, shutdown: CancellationToken) {
    let info = api.info();
    let keeping = async {
        let (mut last, mut meter) = (Moment::now(), ResourceMeter::start());
        // Each node starts after its own address, so that they do not all poll the same node at once.
        let mut poller = SamplePoller { clients: BTreeMap::new(), last: info.client_addr.to_string() };
        // Take the first sample early, so that a new node has something to show.
        let mut pause = Duration::from_secs(1);
        loop {
            tokio::time::sleep(pause).await;
            let until = Instant::now() + SAMPLE_INTERVAL;
            let Ok(Reply::Status(s)) = api.handle().request(Request::Status).await else { return };
            last = record_local_sample(info, last, &s, meter.measure(info));
            // No call starts so late that it would delay the next sample of this node.
            poller.poll_members(info, &api, until - CALL_DEADLINE).await;
            pause = until.saturating_duration_since(Instant::now());
        }
    };
    shutdown.run_until_cancelled(keeping).await;
}

/// Records this node's activity since `last`, and returns the time of the new sample.
fn record_local_sample(info: &ServerInfo, last: Moment, s: &NodeStatus, resources: Resources) -> Moment {
    let taken = info.traffic.take_interval();
    info.recent.hot.decay();
    let now = Moment::now();
    let sample = Sample {
        at_milliseconds: now.stable_unix_ms(),
        span_milliseconds: u32::try_from(last.until(now)).unwrap_or(u32::MAX),
        gets: taken.gets,
        changes: taken.changes,
        refused: taken.refused,
        failed: taken.failed,
        latency_p50_microseconds: taken.latency_microseconds(0.5),
        latency_p99_microseconds: taken.latency_microseconds(0.99),
        keys: s.keys,
        bytes: s.bytes,
        sent_bytes: taken.sent_bytes,
        operations_open: u32::try_from(s.operations_open).unwrap_or(u32::MAX),
        tolerated_failures: u32::try_from(s.tolerated_failures).unwrap_or(u32::MAX),
        age_milliseconds: None,
        resources: Some(resources),
    };
    let node = crate::convert::node(s.node);
    info.history.add(&node, [(now, sample)]);
    now
}

/// Polls the other members round-robin.
struct SamplePoller {
    clients: BTreeMap<String, client::Client>,
    /// The address that was polled last.
    last: String,
}

impl SamplePoller {
    /// Polls the next members, up to the limit for one interval or the deadline `until`.
    async fn poll_members(&mut self, info: &ServerInfo, api: &Api, until: Instant) {
        let members = api.members().await.unwrap_or_default();
        let mut others: Vec<Member> = members
            .into_iter()
            .filter(|m| !m.is_self && !m.client_address.is_empty() && is_alive(m))
            .take(NODES_MAX)
            .collect();
        others.sort_by(|a, b| a.client_address.cmp(&b.client_address));
        self.clients.retain(|address, _| others.iter().any(|m| &m.client_address == address));
        let reports = &api.administration.member_reports;
        reports.retain(|address| others.iter().any(|m| m.client_address == address));
        let next = others.partition_point(|m| m.client_address <= self.last);
        let calls_max = if info.history.is_viewed() { CALLS_PER_INTERVAL_MAX } else { UNVIEWED_CALLS_MAX };
        let round_robin = others.iter().cycle().skip(next).take(others.len().min(calls_max));
        for (polled_count, m) in round_robin.enumerate() {
            if polled_count >= CALL_BURST_MAX {
                tokio::time::sleep(CALL_PAUSE).await;
            }
            if Instant::now() >= until {
                return;
            }
            self.last.clone_from(&m.client_address);
            let Some(node) = &m.node else { continue };
            let after = info.history.last_timestamp_ms(&node.id);
            let round_trip = Duration::from_micros(m.round_trip_microseconds());
            match fetch_history(&mut self.clients, info, &m.client_address, after, round_trip).await {
                // Another node may have taken the member's address, and its answer counts as a failure.
                Ok(answer) if answer.node.as_ref() == Some(node) => {
                    let report = MemberReport {
                        logins: answer.logins,
                        certificates: answer.certificates,
                        audit_problem: answer.audit_problem,
                        secret_ids: answer.secret_ids,
                        certificate_problems: answer.certificate_problems,
                        backups: BackupFindings {
                            of_ring: answer.backup_findings,
                            own: answer.backup_problem,
                            is_continuous: answer.backup_continuous,
                        },
                        has_refused: false,
                    };
                    reports.record(info, &m.client_address, report);
                    let activity = ActivityReport {
                        transactions: answer.transactions,
                        hot_keys: answer.hot_keys,
                        collection_hot_keys: answer.collection_hot_keys,
                        watchers: answer.watchers.unwrap_or_default(),
                    };
                    info.recent.add(node, activity);
                    info.history.add(node, with_local_times(answer.samples));
                }
                // The next poll connects anew. Only a refusal of this node's credentials is recorded for the
                // findings.
                failed => {
                    self.clients.remove(&m.client_address);
                    let code = failed
                        .as_ref()
                        .err()
                        .and_then(client::Error::detail)
                        .map(|detail| detail.code.as_str());
                    if code == Some(errors::UNAUTHENTICATED.code) {
                        reports.record(
                            info,
                            &m.client_address,
                            MemberReport { has_refused: true, ..MemberReport::default() },
                        );
                    }
                }
            }
        }
    }
}

/// Whether a member still serves clients.
pub fn is_alive(m: &Member) -> bool {
    use proto::v1::member::State;
    matches!(m.state(), State::Alive | State::Leaving)
}

/// Asks a member for its samples after the time `after`, in milliseconds of its own clock. It connects first
/// if `clients` has no client for the address.
async fn fetch_history(
    clients: &mut BTreeMap<String, client::Client>,
    info: &ServerInfo,
    address: &str,
    after: u64,
    round_trip: Duration,
) -> Result<proto::v1::HistoryResponse, client::Error> {
    if !clients.contains_key(address) {
        // The handshakes take two round trips, and the first response several, because of slow start.
        let deadline = CALL_DEADLINE + 4 * round_trip.min(CALL_DEADLINE);
        let builder = info
            .client_of(address.to_owned())
            .deadline(deadline)
            .connect_timeout(deadline)
            .route_to_leader(false);
        let access = std::sync::Arc::clone(&info.access);
        // Nodes that require a login call each other with a token. The client asks for it anew, because it
        // can change.
        let builder = match access.nodes_token() {
            Some(_) => builder.default_token(move || access.nodes_token().unwrap_or_default()),
            None => builder,
        };
        clients.insert(address.to_owned(), builder.connect().await?);
    }
    clients[address].history(after).await
}
