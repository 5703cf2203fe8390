use super::*;
use crate::state_dir::SavedState;
use core::time::Duration;
use formats::discovery::records::{CheckRecord, ServiceRecord};
use http::Request;
use serde_json::{Value as Json, json};

fn write(route: &str, body: &Json) -> HostWrite {
    let request = Request::put(format!("/v1/agent/{route}")).body(body.to_string().into()).unwrap();
    let Some(HostRequest::Write(write)) = HostRequest::decode(&request, &Account::default()) else {
        panic!("{route} is no write");
    };
    write
}

fn web() -> HostWrite {
    write("service/register", &json!({ "Name": "web", "Check": { "TTL": "9s", "Status": "passing" } }))
}

fn records(ring: u64, has_web: bool) -> HostRecords {
    let mut records = HostRecords { history: RegistryHistory { ring, epoch: 0 }, ..HostRecords::default() };
    if has_web {
        let check = CheckRecord {
            service_id: "web".into(),
            ttl_s: Some(9),
            r#type: "ttl".into(),
            status: Status::Passing,
            ..CheckRecord::default()
        };
        records
            .services
            .insert("web".into(), ServiceRecord { name: "web".into(), ..ServiceRecord::default() });
        records.checks.insert("service:web".into(), check);
    }
    records
}

fn heartbeat(own: &mut Registrations, ring: u64, has_web: bool) {
    own.begin_heartbeat();
    own.merge(Some(&records(ring, has_web)));
}

/// The caller `app` has registered `web` in the ring 1.
fn with_web() -> Registrations {
    let mut own = Registrations::new("host".into());
    own.record(&web(), "app");
    heartbeat(&mut own, 1, true);
    own
}

/// The caller and the route of each request, and the bodies.
fn write_back(own: &mut Registrations) -> (Vec<String>, Vec<Json>) {
    let next = || {
        let write = own.next_writes(Instant::now()).pop()?;
        own.settle(&write);
        let request = write.definition.request().unwrap();
        let route = request.uri().path().trim_start_matches("/v1/agent/");
        Some((
            format!("{} {route}", write.authorization),
            serde_json::from_slice::<Json>(request.body()).unwrap_or_default(),
        ))
    };
    core::iter::from_fn(next).unzip()
}

#[test]
fn each_part_returns_with_its_own_caller_and_no_instance_leaves_maintenance_meanwhile() {
    let mut own = with_web();
    own.record(&write("check/warn/service:web", &Json::Null), "cron");
    own.record(&write("service/maintenance/web?enable=true", &Json::Null), "operator");
    own.record(&write("maintenance?enable=true", &Json::Null), "root");
    heartbeat(&mut own, 2, false);
    let (requests, bodies) = write_back(&mut own);
    assert_eq!(
        requests,
        [
            "root maintenance",
            "app service/register",
            "operator service/maintenance/web",
            "cron check/update/service%3Aweb"
        ]
    );
    let checks = &bodies[1]["Checks"];
    assert_eq!([&checks[0]["CheckID"], &checks[1]["Status"]], ["_service_maintenance:web", "warning"]);
}

#[test]
fn an_instance_does_not_return_without_the_failing_check_of_another_caller() {
    let mut own = with_web();
    own.record(&write("check/register", &json!({ "Name": "disk", "ServiceID": "web", "TTL": "9s" })), "cron");
    heartbeat(&mut own, 2, false);
    let (requests, bodies) = write_back(&mut own);
    assert_eq!(requests, ["app service/register", "cron check/register"]);
    assert_eq!(bodies[0]["Checks"][0], json!({ "CheckID": "disk", "TTL": "1h" }));
}

#[test]
fn a_deregistration_at_a_node_lasts_through_an_empty_ring_and_an_older_backup() {
    let mut own = with_web();
    for ring in [1, 2] {
        heartbeat(&mut own, ring, false);
        assert!(!own.has_pending());
    }
    heartbeat(&mut own, 3, true);
    assert_eq!(own.registry.service_count(), 0);
    assert_eq!(write_back(&mut own).0[0], "app service/deregister/web");
}

#[test]
fn a_reply_that_was_on_its_way_does_not_undo_a_registration() {
    let mut own = Registrations::new("host".into());
    own.begin_heartbeat();
    own.record(&web(), "app");
    own.merge(Some(&records(1, false)));
    heartbeat(&mut own, 2, false);
    assert_eq!(write_back(&mut own).0, ["app service/register"]);
}

#[test]
fn nothing_is_written_back_after_nodes_that_could_not_report_deregistrations() {
    let mut own = with_web();
    own.merge(None);
    heartbeat(&mut own, 2, false);
    assert!(!own.has_pending());
}

#[test]
fn a_ring_that_lacks_an_instance_cannot_authorize_its_deregistration() {
    let mut own = with_web();
    heartbeat(&mut own, 2, false);
    own.record(&write("service/deregister/web", &Json::Null), "other");
    assert_eq!(write_back(&mut own).0, ["app service/register"]);
}

#[test]
fn a_ttl_starts_again_with_an_outage_and_an_expired_one_returns_as_critical() {
    let (mut own, now) = (with_web(), Instant::now());
    own.outage_began = now + Duration::from_secs(20);
    for (is_outage, seconds, status) in
        [(false, 60, Status::Passing), (true, 28, Status::Passing), (true, 29, Status::Critical)]
    {
        own.update_states(Vec::new(), is_outage, now + Duration::from_secs(seconds));
        assert_eq!(own.registry.check("service:web").unwrap().status, status);
    }
    heartbeat(&mut own, 2, false);
    assert_eq!(write_back(&mut own).1[0]["Checks"][0]["Status"], "critical");
}

#[test]
fn the_number_of_remembered_deregistrations_is_bounded() {
    let mut own = Registrations::new("host".into());
    let removed = (0..2 * REMOVALS_MAX).map(|number| Subject::Service(number.to_string())).collect();
    own.insert(&web(), removed, "", true);
    assert_eq!(own.entries.len(), REMOVALS_MAX + 2);
}

#[test]
fn a_command_that_the_node_does_not_see_is_not_allowed() {
    let check = json!({ "Name": "disk", "TTL": "9s", "Args": [], "args": ["true"] });
    assert!(write("check/register", &check).commands().is_empty());
}

#[test]
fn the_stored_form_does_not_change() {
    let text = include_str!("../golden/registrations.json");
    let (saved, mut own) =
        (serde_json::from_str::<SavedState>(text).unwrap(), Registrations::new("host".into()));
    assert_eq!(own.load(saved.registrations), [["true"]]);
    assert_eq!(own.registry.check_ids("web"), ["_service_maintenance:web", "service:web"]);
    let again = SavedState { registrations: own.saved(), ..saved };
    assert_eq!(serde_json::to_string(&again).unwrap(), text.trim());
}
