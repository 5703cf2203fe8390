//! End-to-end tests with real processes, containers and clients.
//!
//! The tests run one after another: they measure times, use the same ports, and share two cores with the
//! nodes they start. What this machine cannot run is listed as ignored, and named with its reason at the end.

#![allow(clippy::disallowed_methods, reason = "these tests use real time")]

mod archive;
mod browser;
mod clocks;
mod connections;
mod containers;
mod copy_command;
mod debian;
mod discovery;
mod dns;
mod etcd;
mod etcd_gateway;
mod etcd_suites;
mod expansion;
mod kube_apiserver;
mod kubernetes;
mod malformed;
mod memory;
mod monitoring;
mod multi_host;
mod observability;
mod patroni;
mod processes;
mod reflection;
mod rejoin;
mod resolvers;
mod scalaris;
mod scalaris_clients;
mod status_counts;
mod usage_errors;
mod users_file;
mod watches;

use harness::python::{BROWSER, GRPC, MANIFESTS, interpreter};
use harness::{Res, binary, docker, machines};
use libtest_mimic::{Arguments, Failed, Trial};
use std::process::ExitCode;
use std::time::Instant;

/// A test, and what it needs that a machine may not have.
struct Case {
    name: &'static str,
    run: fn() -> Res<()>,
    needs: Need,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Loopback addresses only.
    Nothing,
    /// libfaketime.
    Clocks,
    /// A private network.
    Network,
    /// A container engine.
    Engine,
    /// A container engine with Docker Compose.
    Compose,
    /// Machines with a container engine each.
    Engines,
    /// `dig` and Python.
    Dig,
    /// A private network, `dig`, and the program whose version this command prints, if any.
    Dns(&'static [&'static str]),
    /// Machines with systemd.
    Systemd,
    /// Machines with systemd, and the program of the last release.
    SystemdAndPrevious,
    /// Python with the gRPC packages.
    Python,
    /// Python with the schemas of Kubernetes.
    Manifests,
    /// A browser, and Python that drives it.
    Browser,
    /// Prometheus and `promtool`.
    Prometheus,
    /// etcd's command line.
    Etcdctl,
    /// etcd itself.
    Etcd,
    /// The compiler of Protocol Buffers.
    Protoc,
    /// Python with clients of etcd, and its command line.
    EtcdClients,
    /// A network with faults, kube-apiserver and curl.
    KubeApiserver,
    /// A network with faults, Patroni and PostgreSQL.
    Patroni,
    /// A program of the version before.
    Older,
    /// The program of the last release.
    Previous,
}

const fn case(name: &'static str, run: fn() -> Res<()>, needs: Need) -> Case {
    Case { name, run, needs }
}

const CASES: &[Case] = &[
    case("processes::a_lone_node_answers_without_any_setting", processes::lone, Need::Nothing),
    case("processes::listen_address_wins_over_the_image", processes::listen_address_wins, Need::Nothing),
    case("processes::the_wildcard_address_is_dual_stack", processes::both_families, Need::Nothing),
    case("processes::a_write_is_readable_at_every_node", processes::three, Need::Nothing),
    case("processes::a_ring_grows_to_nine_and_shrinks_to_one", processes::grow_and_shrink, Need::Nothing),
    case("processes::writes_continue_when_any_node_is_killed", processes::kill_one, Need::Nothing),
    case("processes::a_graceful_leave_fails_no_call", processes::leave_one, Need::Nothing),
    case("processes::a_ready_node_holds_its_replicas", processes::ready_with_data, Need::Nothing),
    case("processes::the_first_node_rejoins_after_a_crash", processes::first_rejoins, Need::Nothing),
    case("memory::values_that_do_not_fit_are_refused_in_time", memory::small_containers, Need::Nothing),
    case("expansion::requests_are_refused_before_they_are_decoded", expansion::requests, Need::Nothing),
    case("expansion::stored_lists_are_read_within_the_memory", expansion::stored_values, Need::Nothing),
    case("expansion::freed_values_do_not_stay_resident", expansion::refused_values, Need::Nothing),
    case("clocks::nothing_expires_early_when_clocks_jump", clocks::nothing_ends_early, Need::Clocks),
    case(
        "rejoin::a_restarted_first_node_starts_no_second_ring",
        rejoin::a_restarted_first_node,
        Need::Nothing,
    ),
    case("rejoin::a_new_first_node_serves_clients_that_connect_early", rejoin::early_clients, Need::Nothing),
    case("usage_errors::a_port_that_is_taken", usage_errors::port_taken, Need::Nothing),
    case("usage_errors::an_address_of_another_machine", usage_errors::foreign_address, Need::Nothing),
    case("usage_errors::a_host_that_does_not_resolve", usage_errors::unresolvable_host, Need::Nothing),
    case("usage_errors::a_seed_that_is_not_a_kvnode", usage_errors::host_of_another_kind, Need::Nothing),
    case("usage_errors::another_replication_factor", usage_errors::other_replication_factor, Need::Nothing),
    case("usage_errors::a_key_that_is_too_long", usage_errors::key_too_long, Need::Nothing),
    case("usage_errors::a_value_that_is_too_long", usage_errors::value_too_long, Need::Nothing),
    case("usage_errors::two_rings_with_data", usage_errors::two_rings_with_data, Need::Nothing),
    case(
        "usage_errors::a_flag_or_variable_that_does_not_exist",
        usage_errors::unknown_setting,
        Need::Nothing,
    ),
    case("usage_errors::a_key_that_is_not_there", usage_errors::missing_key, Need::Nothing),
    case("usage_errors::malformed_requests", malformed::garbage, Need::Nothing),
    case("scalaris::json_rpc_and_grpc_share_one_store", scalaris::one_store, Need::Nothing),
    case("scalaris::virtual_nodes_are_added_and_removed", scalaris::virtual_nodes, Need::Nothing),
    case("scalaris::the_suites_of_its_clients_pass", scalaris::clients, Need::Nothing),
    case("scalaris::shutdown_vm_stops_the_process", scalaris::shutdown_vm, Need::Nothing),
    case("scalaris::the_example_transfers_atomically", scalaris::example, Need::Nothing),
    case("scalaris::the_grpc_example_transfers_atomically", scalaris::grpc_example, Need::Python),
    case("reflection::a_client_discovers_the_api", reflection::learns, Need::Python),
    case("connections::grpcio_sees_no_error_when_a_node_stops", connections::grpcio, Need::Python),
    case("observability::an_idle_ring_writes_no_log", observability::quiet, Need::Nothing),
    case(
        "observability::the_log_on_the_dashboard_names_no_key",
        observability::log_names_no_key,
        Need::Nothing,
    ),
    case("observability::command_line_and_dashboard_agree", observability::same_facts, Need::Nothing),
    case(
        "observability::a_public_port_without_authentication_warns",
        observability::public_without_authentication,
        Need::Network,
    ),
    case("observability::quorum_loss_is_reported_and_recovered", observability::lost_majority, Need::Nothing),
    case(
        "observability::the_reported_fault_tolerance_holds",
        observability::tolerated_is_true,
        Need::Nothing,
    ),
    case("observability::the_dashboard_scales_to_a_thousand_nodes", observability::large_ring, Need::Nothing),
    case("discovery::the_manual_leads_to_a_service_found_by_dns", discovery::manual, Need::Dig),
    case("watches::end_when_an_older_ring_is_recreated", watches::previous_release_recreated, Need::Previous),
    case("watches::end_when_their_ring_is_dissolved", watches::dissolved, Need::Nothing),
    case("dns::a_wildcard_socket_replies_from_the_queried_address", dns::wildcard, Need::Dns(&[])),
    case("dns::a_large_service_is_served_over_pipelined_tcp", dns::large_service, Need::Dns(&[])),
    case("dns::unbound_resolves_through_faults", resolvers::unbound, Need::Dns(&["unbound", "-V"])),
    case("dns::dnsmasq_resolves_and_fails_over", resolvers::dnsmasq, Need::Dns(&["dnsmasq", "-v"])),
    case("dns::haproxy_follows_srv_records", resolvers::haproxy, Need::Dns(&["haproxy", "-v"])),
    case("copy_command::all_keys_go_into_another_ring", copy_command::same_version, Need::Nothing),
    case("copy_command::an_older_ring_can_be_the_source", copy_command::older_version, Need::Older),
    case("copy_command::collections_leases_and_ttls_are_copied", copy_command::everything, Need::Nothing),
    case(
        "copy_command::the_last_release_is_copied_with_a_warning",
        copy_command::last_release,
        Need::Previous,
    ),
    case(
        "status_counts::collections_and_leases_are_counted",
        status_counts::collections_and_leases,
        Need::Nothing,
    ),
    case("status_counts::refused_writes_are_a_finding", status_counts::refused_writes, Need::Nothing),
    case("users_file::an_edit_keeps_owner_and_symlink", users_file::keeps_owner_and_symlink, Need::Nothing),
    case("users_file::concurrent_edits_are_all_kept", users_file::concurrent_edits, Need::Nothing),
    case("users_file::streams_and_status_follow_it", users_file::streams_and_findings, Need::Nothing),
    case("browser::the_dashboard_works_end_to_end", browser::dashboard, Need::Browser),
    case("browser::cross_site_requests_fail_and_a_login_persists", browser::csrf_and_login, Need::Browser),
    case("monitoring::alert_rules_fire_when_they_should", monitoring::rules, Need::Prometheus),
    case("monitoring::every_panel_has_data", monitoring::panels, Need::Prometheus),
    case("etcd::its_command_line_works_unchanged", etcd::commands, Need::Etcdctl),
    case("etcd::watches_locks_and_writes_outlive_a_node", etcd::kill_one, Need::Etcdctl),
    case("etcd::leader_election_works_over_the_json_gateway", etcd_gateway::leader, Need::Nothing),
    case("etcd::random_calls_are_answered_as_etcd_does", etcd_gateway::compared, Need::Etcd),
    case("etcd::without_a_quorum_it_answers_as_etcd_does", etcd_gateway::compared_without_quorum, Need::Etcd),
    case("etcd::users_are_answered_as_etcd_does", etcd_gateway::compared_with_users, Need::Etcd),
    case("etcd::the_tests_of_its_clients_pass", etcd_suites::clients, Need::EtcdClients),
    case("etcd::the_tests_of_its_client_in_rust_pass", etcd_suites::rust_client, Need::Protoc),
    case("kube_apiserver::it_stays_correct_through_faults", kube_apiserver::faults, Need::KubeApiserver),
    case("kube_apiserver::restarts_of_nodes_cause_no_error", kube_apiserver::graceful, Need::KubeApiserver),
    case("kube_apiserver::it_restarts_with_a_large_resource", kube_apiserver::large, Need::KubeApiserver),
    case("patroni::it_fails_over_only_when_the_primary_dies", patroni::faults, Need::Patroni),
    case("containers::three_serve_within_two_seconds", containers::three, Need::Engine),
    case("containers::writes_continue_when_any_node_is_killed", containers::kill_one, Need::Engine),
    case("containers::docker_stop_fails_no_call", containers::stop_one, Need::Engine),
    case("containers::the_first_node_rejoins_after_a_crash", containers::first_rejoins, Need::Engine),
    case("containers::one_without_settings_is_usable", containers::lone, Need::Engine),
    case("containers::one_without_ipv6_serves_ipv4", containers::without_ipv6, Need::Engine),
    case("containers::the_compose_files_make_a_ring_with_tls", containers::composed_with_tls, Need::Compose),
    case("multi_host::a_ring_survives_the_loss_of_any_host", multi_host::by_run, Need::Engines),
    case("multi_host::a_stack_is_updated_without_a_failed_call", multi_host::as_stack, Need::Engines),
    case("multi_host::both_ways_work_with_tls_and_users", multi_host::secured, Need::Engines),
    case("debian::a_package_keeps_the_data_when_it_is_upgraded", debian::package, Need::Systemd),
    case("debian::the_last_release_keeps_its_etcd_data", debian::from_last_release, Need::SystemdAndPrevious),
    case("debian::a_secured_node_is_restarted_and_guarded", debian::secured, Need::Systemd),
    case("kubernetes::the_manifest_fits_its_schemas_and_a_node", kubernetes::manifest, Need::Manifests),
    case("kubernetes::hook_and_probes_reach_a_secured_node", kubernetes::secured, Need::Manifests),
    case("archive::it_is_reproducible_and_runs", archive::archive, Need::Nothing),
];

/// Why a prerequisite is missing on this machine, if it is.
fn unmet(need: Need, wanted: bool) -> Option<String> {
    if !wanted {
        return None;
    }
    match need {
        Need::Nothing => None,
        Need::Clocks => clocks::missing(),
        Need::Network => machines::network_missing(),
        Need::Engine => docker::missing(),
        Need::Compose => docker::compose_missing(),
        Need::Engines => machines::engine_missing(),
        Need::Dig => discovery::missing(),
        Need::Dns(program) => dns::missing(program),
        Need::Systemd => machines::systemd_missing(),
        Need::SystemdAndPrevious => machines::systemd_missing().or_else(|| binary::previous_release().err()),
        Need::Python => interpreter(GRPC).err(),
        Need::Manifests => interpreter(MANIFESTS).err(),
        Need::Browser => browser::missing().or_else(|| interpreter(BROWSER).err()),
        Need::Prometheus => monitoring::missing(),
        Need::Etcdctl => etcd::missing("etcdctl", "version"),
        Need::Etcd => etcd::missing("etcd", "--version"),
        Need::Protoc => etcd::missing("protoc", "--version"),
        Need::EtcdClients => {
            etcd::missing("etcdctl", "version").or_else(|| interpreter(etcd_suites::CLIENTS).err())
        }
        Need::KubeApiserver => kube_apiserver::missing(),
        Need::Patroni => patroni::missing(),
        Need::Older => binary::older_kvnode().err(),
        Need::Previous => binary::previous_release().err(),
    }
}

/// Runs one test directly, in a process that was re-executed inside the private network.
fn run_single_case(name: &str) -> ExitCode {
    let case = CASES.iter().find(|c| c.name == name);
    match case.map_or_else(|| Err(format!("there is no test {name}")), |c| (c.run)()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{name}: {why}");
            ExitCode::FAILURE
        }
    }
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().collect();
    if let [_, flag, name] = words.as_slice()
        && flag == machines::PRIVATE_NETWORK_FLAG
    {
        return run_single_case(name);
    }
    let mut arguments = Arguments::from_args();
    arguments.test_threads = Some(1);
    let runs = |need| {
        let chosen = |c: &&Case| arguments.filter.as_ref().is_none_or(|f| c.name.contains(f.as_str()));
        !arguments.list && CASES.iter().filter(chosen).any(|c| c.needs == need)
    };
    // Looked for once, however many tests have the same need.
    let mut needs: Vec<(Need, Option<String>)> = Vec::new();
    for c in CASES {
        if !needs.iter().any(|(need, _)| *need == c.needs) {
            needs.push((c.needs, unmet(c.needs, runs(c.needs))));
        }
    }
    let mut skipped = Vec::new();
    let mut trials = Vec::new();
    for c in CASES {
        let reason = needs.iter().find(|(need, _)| *need == c.needs).and_then(|(_, reason)| reason.as_ref());
        let is_beside = matches!(
            c.needs,
            Need::Network
                | Need::Dns(_)
                | Need::Engines
                | Need::Systemd
                | Need::SystemdAndPrevious
                | Need::KubeApiserver
                | Need::Patroni
        );
        let run = move || {
            let began = Instant::now();
            let ran = if is_beside { machines::run_in_private_network(c.name) } else { (c.run)() };
            println!("{} s: {}", began.elapsed().as_secs(), c.name);
            ran
        };
        trials.push(
            Trial::test(c.name, move || run().map_err(Failed::from)).with_ignored_flag(reason.is_some()),
        );
        skipped.extend(reason.map(|r| (c.name, r)));
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    for (name, reason) in skipped {
        println!("skipped: {name}: {reason}");
    }
    conclusion.exit_code()
}
