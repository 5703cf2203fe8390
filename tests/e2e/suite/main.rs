//! End-to-end tests with real processes, containers and clients.
//!
//! `cargo xtask test` runs them against a static release build, or the one that `WIRE_TEST_BINARY` names.
//! What this machine cannot run is listed as ignored, and named with its reason at the end.

mod archive;
mod backlog;
mod backup;
mod browser;
mod budget;
mod client_faults;
mod clocks;
mod compatibility;
mod connections;
mod consul;
mod container_discovery;
mod containers;
mod copy_command;
mod copy_from_etcd;
mod debian;
mod deployment;
mod discovery_outages;
mod discovery_recipe;
mod dns;
mod dns_outages;
mod erlang_clients;
mod erlang_frames;
mod etcd;
mod etcd_gateway;
mod etcd_suites;
mod expansion;
mod far_hosts;
mod file_systems;
mod following;
mod gate;
mod helm;
mod kube_apiserver;
mod kubernetes;
mod languages;
mod lasting_faults;
mod layout;
mod leases;
mod life_cycle;
mod malformed;
mod manual;
mod memory;
mod monitoring;
mod multi_host;
mod observability;
mod orders;
mod overlay;
mod overload;
mod patroni;
mod placement;
mod processes;
mod production;
mod reflection;
mod rejoin;
mod resolvers;
mod runner;
mod scalaris;
mod scalaris_clients;
mod scaling;
mod stale_reads;
mod status_counts;
mod stubs;
mod upgrade_paths;
mod usage_errors;
mod users_file;
mod watches;

use harness::python::{BROWSER, GRPC, MANIFESTS, interpreter};
use harness::{docker, machines, network, release};
use runner::{Case, case, concurrent};
use std::process::ExitCode;

/// What a case needs that a machine may not have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// Loopback addresses only.
    Nothing,
    /// libfaketime.
    Clocks,
    /// SeaweedFS, `curl`, `age` and libfaketime.
    S3,
    /// MinIO, and its client `mc`.
    Minio,
    /// The same in a private network.
    MinioAndNetwork,
    /// SeaweedFS, `curl`, and something else.
    Bucket(&'static Need),
    /// A private network.
    Network,
    /// A private network, HAProxy, Go and Python.
    Haproxy,
    /// The same with nginx.
    Nginx,
    /// Private mounts, and loop devices with each file system.
    FileSystems,
    /// A network with faults.
    Faults,
    /// A container engine.
    Engine,
    /// A container engine with Docker Compose.
    Compose,
    /// Machines with a container engine each.
    Engines,
    /// The same, with faults, Traefik and a static BusyBox.
    EnginesAndTraefik,
    /// Machines with systemd, and the programs that the guides use. The case creates its own private
    /// networks.
    Manual,
    /// The same, and machines with a container engine.
    ManualAndEngines,
    /// A private network, `dig`, and the program whose version this command prints, if any.
    Dns(&'static [&'static str]),
    /// The same as `Dns`, and `curl`.
    Consul(&'static [&'static str]),
    /// A private network and `erl`.
    Erlang,
    /// The same, with a JDK and JInterface.
    Java,
    /// Machines with systemd.
    Systemd,
    /// Machines with systemd, and the program of the last release.
    SystemdAndPrevious,
    /// Python with the gRPC packages, and the build backend of kvnode's own.
    Python,
    /// Python and Node.js, without packages.
    PythonAndNode,
    /// Go with its gRPC library, and Python.
    Go,
    /// Go, and the program of the last release.
    GoAndPrevious,
    /// A private network, Node.js, and gRPC for Python and Java.
    Stubs,
    /// Python with the schemas of Kubernetes.
    Manifests,
    /// The same, and `kubectl`.
    Kustomize,
    /// The same, and Helm.
    Helm,
    /// A browser, and Python that drives it.
    Browser,
    /// Prometheus and `promtool`.
    Prometheus,
    /// etcd's command line.
    Etcdctl,
    /// etcd itself.
    Etcd,
    /// etcd and its command line.
    EtcdAndEtcdctl,
    /// `protoc`.
    Protoc,
    /// Python with clients of etcd, and its command line.
    EtcdClients,
    /// A network with faults, kube-apiserver and curl.
    KubeApiserver,
    /// The same, with `kube-controller-manager` and `kubectl`.
    KubeControllers,
    /// The same, with `kube-scheduler` and what `Helm` needs.
    HelmAndKubeControllers,
    /// What `KubeApiserver` needs, and the program of the last release.
    KubeApiserverAndPrevious,
    /// A network with faults, kube-apiserver, curl and etcd.
    KubeApiserverAndEtcd,
    /// A request for the full comparison, and what its faults and both stores need.
    AllLastingFaults,
    /// A network with faults, `dig`, `curl`, and the program of the last release.
    LifeCycle,
    /// A network with faults, Patroni and PostgreSQL.
    Patroni,
    /// The same, with `curl`.
    PatroniAndCurl,
    /// The program of the last release.
    Previous,
    /// That program, a request for the long upgrade cases, and something else.
    UpgradePath(&'static Need),
}

impl Need {
    /// Whether the case runs inside the private network of `tests/machines`.
    fn has_private_network(self) -> bool {
        if let Need::UpgradePath(need) | Need::Bucket(need) = self {
            return need.has_private_network();
        }
        matches!(
            self,
            Need::Network
                | Need::Haproxy
                | Need::Nginx
                | Need::Stubs
                | Need::FileSystems
                | Need::Faults
                | Need::Dns(_)
                | Need::Consul(_)
                | Need::Erlang
                | Need::Java
                | Need::Engines
                | Need::EnginesAndTraefik
                | Need::Systemd
                | Need::SystemdAndPrevious
                | Need::KubeApiserver
                | Need::KubeControllers
                | Need::HelmAndKubeControllers
                | Need::KubeApiserverAndPrevious
                | Need::KubeApiserverAndEtcd
                | Need::AllLastingFaults
                | Need::LifeCycle
                | Need::Patroni
                | Need::PatroniAndCurl
        )
    }
}

const CASES: &[Case] = &[
    concurrent("processes::a_lone_node_answers_without_any_setting", processes::lone, Need::Nothing),
    concurrent(
        "processes::listen_address_wins_over_the_image",
        processes::listen_address_wins,
        Need::Nothing,
    ),
    concurrent("processes::the_wildcard_address_is_dual_stack", processes::both_families, Need::Nothing),
    concurrent("processes::a_write_is_readable_at_every_node", processes::three, Need::Nothing),
    case("processes::a_ring_grows_to_nine_and_shrinks_to_one", processes::grow_and_shrink, Need::Nothing),
    case("processes::writes_continue_when_any_node_is_killed", processes::kill_one, Need::Nothing),
    case("processes::a_graceful_leave_fails_no_call", processes::leave_one, Need::Nothing),
    case("processes::a_ready_node_holds_its_replicas", processes::ready_with_data, Need::Nothing),
    concurrent("processes::the_first_node_rejoins_after_a_crash", processes::first_rejoins, Need::Nothing),
    case("layout::five_copies_survive_two_kills", layout::five_copies, Need::Previous),
    case("layout::an_upgraded_ring_switches_under_load", layout::switch_after_an_upgrade, Need::Previous),
    case("layout::a_full_ring_is_refused", layout::too_full, Need::Nothing),
    case("placement::joins_and_leaves_keep_the_ring_balanced", placement::joins_and_leaves, Need::Nothing),
    case("placement::large_collections_fill_unequal_nodes", placement::large_collections, Need::Nothing),
    case("scaling::a_memory_only_ring_goes_from_3_to_20_to_3", scaling::memory_only, Need::Faults),
    case("scaling::a_durable_ring_goes_from_3_to_20_to_3", scaling::durable, Need::Faults),
    case("following::the_example_keeps_its_index_exact", following::index_stays_exact, Need::Previous),
    case("orders::the_example_keeps_its_books_exact", orders::stays_exact, Need::PythonAndNode),
    case("memory::values_that_do_not_fit_are_refused_in_time", memory::small_containers, Need::Nothing),
    case("memory::it_returns_to_the_system_after_a_mass_deletion", memory::mass_deletion, Need::Nothing),
    case("memory::changing_value_sizes_stay_within_the_limit", memory::changing_sizes, Need::Nothing),
    case("memory::containers_outlast_changing_sizes_moves_and_large_reads", memory::churn::run, Need::Engine),
    case("budget::large_reads_stay_within_the_limit", budget::large_reads::every_route, Need::Nothing),
    case("budget::every_protocol_withstands_the_same_abuse", budget::every_protocol, Need::Nothing),
    case("expansion::requests_are_refused_before_they_are_decoded", expansion::requests, Need::Nothing),
    case("expansion::stored_lists_are_read_within_the_memory", expansion::stored_values, Need::Nothing),
    case("expansion::repeated_reads_stay_within_the_memory", expansion::repeated_reads, Need::Nothing),
    case("expansion::freed_values_do_not_stay_resident", expansion::refused_values, Need::Nothing),
    case("clocks::nothing_expires_early_when_clocks_jump", clocks::nothing_expires_early, Need::Clocks),
    concurrent(
        "rejoin::a_restarted_first_node_starts_no_second_ring",
        rejoin::a_restarted_first_node,
        Need::Nothing,
    ),
    case("rejoin::a_new_first_node_serves_clients_that_connect_early", rejoin::early_clients, Need::Nothing),
    concurrent("usage_errors::a_port_that_is_taken", usage_errors::port_taken, Need::Nothing),
    concurrent("usage_errors::an_address_of_another_machine", usage_errors::foreign_address, Need::Nothing),
    concurrent("usage_errors::a_host_that_does_not_resolve", usage_errors::unresolvable_host, Need::Nothing),
    concurrent(
        "usage_errors::a_seed_that_is_not_a_kvnode",
        usage_errors::host_of_another_kind,
        Need::Nothing,
    ),
    concurrent(
        "usage_errors::another_replication_factor",
        usage_errors::other_replication_factor,
        Need::Nothing,
    ),
    concurrent("usage_errors::a_key_that_is_too_long", usage_errors::key_too_long, Need::Nothing),
    concurrent("usage_errors::a_value_that_is_too_long", usage_errors::value_too_long, Need::Nothing),
    concurrent("usage_errors::two_rings_with_data", usage_errors::two_rings_with_data, Need::Nothing),
    concurrent(
        "usage_errors::a_flag_or_variable_that_does_not_exist",
        usage_errors::unknown_setting,
        Need::Nothing,
    ),
    concurrent("usage_errors::a_key_that_is_not_there", usage_errors::missing_key, Need::Nothing),
    concurrent("usage_errors::malformed_requests", malformed::garbage, Need::Nothing),
    concurrent(
        "erlang::the_store_is_shared_and_calls_are_bounded",
        erlang_frames::one_store_and_limits,
        Need::Nothing,
    ),
    concurrent(
        "erlang::an_unknown_outcome_is_never_an_abort",
        erlang_frames::unknown_outcomes,
        Need::Nothing,
    ),
    concurrent("erlang::erl_calls_every_function", erlang_clients::functions, Need::Erlang),
    concurrent("erlang::transactions_outlive_a_node", erlang_clients::ring, Need::Erlang),
    concurrent("erlang::the_cookie_has_a_users_permissions", erlang_clients::permissions, Need::Erlang),
    concurrent("erlang::java_finds_the_node_through_epmd", erlang_clients::epmd_and_java, Need::Java),
    concurrent("scalaris::json_rpc_and_grpc_share_one_store", scalaris::one_store, Need::Nothing),
    concurrent("scalaris::virtual_nodes_are_added_and_removed", scalaris::virtual_nodes, Need::Nothing),
    concurrent("scalaris::the_suites_of_its_clients_pass", scalaris::clients, Need::Nothing),
    concurrent("scalaris::shutdown_vm_stops_the_process", scalaris::shutdown_vm, Need::Nothing),
    concurrent("scalaris::the_example_transfers_atomically", scalaris::example, Need::Nothing),
    concurrent(
        "languages::the_python_examples_survive_the_loss_of_their_node",
        languages::python,
        Need::Python,
    ),
    concurrent("languages::the_python_package_passes_its_tests", languages::python_package, Need::Python),
    concurrent("languages::the_go_examples_survive_the_loss_of_their_node", languages::go, Need::Go),
    concurrent(
        "client_faults::a_killed_node_loses_nothing_and_applies_nothing_twice",
        client_faults::killed,
        Need::Go,
    ),
    concurrent("client_faults::a_silent_node_is_left", client_faults::silent, Need::Go),
    concurrent("client_faults::clients_follow_nodes_to_new_addresses", client_faults::moved, Need::Go),
    concurrent(
        "client_faults::only_a_single_write_stays_unknown_after_a_lost_message",
        client_faults::lost_messages,
        Need::Go,
    ),
    concurrent(
        "client_faults::another_ring_at_a_members_address_gets_no_call",
        client_faults::taken_address::run,
        Need::Go,
    ),
    concurrent(
        "client_faults::every_client_reads_what_another_has_written",
        client_faults::values::run,
        Need::Go,
    ),
    concurrent(
        "client_faults::a_commit_that_is_held_beyond_the_retention_is_applied_at_most_once",
        client_faults::late_commits::held,
        Need::Go,
    ),
    concurrent(
        "client_faults::a_wrong_client_is_caught_with_a_doubled_effect",
        client_faults::late_commits::wrong_clients,
        Need::Go,
    ),
    concurrent(
        "client_faults::a_node_that_is_paused_beyond_the_retention_doubles_no_commit",
        client_faults::late_commits::paused,
        Need::Go,
    ),
    concurrent(
        "client_faults::a_restored_ring_refuses_the_commits_of_the_old_one",
        client_faults::late_commits::restored,
        Need::Go,
    ),
    concurrent(
        "client_faults::a_function_of_three_minutes_commits_in_a_busy_ring",
        client_faults::slow_functions::run,
        Need::Go,
    ),
    concurrent(
        "client_faults::clients_work_with_the_previous_release_and_through_its_upgrade",
        client_faults::older_nodes,
        Need::GoAndPrevious,
    ),
    concurrent("client_faults::clients_carry_on_after_a_restore", client_faults::restore, Need::Go),
    concurrent(
        "client_faults::a_rotated_credential_needs_no_restart",
        client_faults::rotated_credential,
        Need::Go,
    ),
    concurrent(
        "client_faults::a_cancelled_call_leaves_no_lock_and_no_half_transfer",
        client_faults::cancellation,
        Need::Go,
    ),
    concurrent("client_faults::a_forked_child_shares_nothing_with_its_parent", client_faults::fork, Need::Go),
    case(
        "client_faults::a_retrying_proxy_applies_no_write_twice",
        client_faults::retrying_proxy,
        Need::Haproxy,
    ),
    case(
        "client_faults::streams_pass_haproxy_while_it_reloads",
        client_faults::reloading_haproxy,
        Need::Haproxy,
    ),
    case("client_faults::streams_pass_nginx_while_it_reloads", client_faults::reloading_nginx, Need::Nginx),
    concurrent(
        "client_faults::the_previous_releases_clients_work_with_this_one",
        client_faults::older_clients,
        Need::GoAndPrevious,
    ),
    concurrent("stubs::python_fails_over_with_the_service_configuration", stubs::python, Need::Stubs),
    concurrent("stubs::pythons_channel_follows_a_name_and_repeats_calls", stubs::python_channel, Need::Stubs),
    concurrent("stubs::a_node_that_returns_from_a_pause_repeats_no_commit", stubs::python_pause, Need::Stubs),
    case("stubs::java_fails_over_with_the_service_configuration", stubs::java, Need::Stubs),
    concurrent("stubs::fetch_fails_over_with_commit_ids", stubs::fetch, Need::Stubs),
    concurrent("languages::java_classes_keep_their_names", languages::java_names, Need::Protoc),
    concurrent("reflection::a_client_discovers_the_api", reflection::learns, Need::Python),
    case("connections::grpcio_sees_no_error_when_a_node_stops", connections::grpcio, Need::Python),
    concurrent("observability::an_idle_ring_writes_no_log", observability::quiet, Need::Nothing),
    concurrent(
        "observability::the_log_on_the_dashboard_names_no_key",
        observability::log_names_no_key,
        Need::Nothing,
    ),
    case("observability::command_line_and_dashboard_agree", observability::outputs_agree, Need::Nothing),
    concurrent(
        "observability::a_public_port_without_authentication_warns",
        observability::public_without_authentication,
        Need::Network,
    ),
    case("observability::quorum_loss_is_reported_and_recovered", observability::lost_majority, Need::Nothing),
    case("observability::the_reported_fault_tolerance_holds", observability::fault_tolerance, Need::Nothing),
    case("observability::the_dashboard_scales_to_a_thousand_nodes", observability::large_ring, Need::Nothing),
    concurrent("manual::links_and_anchors_resolve", manual::references::links, Need::Nothing),
    concurrent(
        "manual::only_the_version_table_names_commits",
        manual::references::commit_hashes,
        Need::Nothing,
    ),
    concurrent("manual::commands_and_flags_exist", manual::commands::exist, Need::Nothing),
    concurrent("manual::every_example_is_run_or_excluded", manual::examples::are_marked, Need::Nothing),
    concurrent("manual::the_examples_run_as_written", manual::examples::guides, Need::Manual),
    concurrent(
        "production::the_guide_restores_three_destroyed_hosts",
        manual::examples::production,
        Need::Bucket(&Need::ManualAndEngines),
    ),
    concurrent(
        "production::the_debian_page_runs_as_written",
        manual::examples::debian,
        Need::Bucket(&Need::Manual),
    ),
    case(
        "production::compose_is_restored_from_its_bucket",
        production::compose,
        Need::Bucket(&Need::Compose),
    ),
    case(
        "production::a_stack_restores_the_backup_of_three_hosts",
        production::hosts_and_stack,
        Need::Bucket(&Need::Engines),
    ),
    concurrent(
        "production::a_pod_is_restored_from_its_bucket",
        production::kubernetes,
        Need::Bucket(&Need::Kustomize),
    ),
    concurrent(
        "watches::end_when_the_ring_of_a_restricted_user_is_recreated",
        watches::recreated_for_a_restricted_user,
        Need::Nothing,
    ),
    concurrent("watches::end_when_their_ring_is_dissolved", watches::dissolved, Need::Nothing),
    concurrent("dns::a_wildcard_socket_replies_from_the_queried_address", dns::wildcard, Need::Dns(&[])),
    concurrent("dns::a_large_service_is_served_over_pipelined_tcp", dns::large_service, Need::Dns(&[])),
    concurrent("dns::unbound_resolves_through_faults", resolvers::unbound, Need::Dns(&["unbound", "-V"])),
    concurrent("dns::dnsmasq_resolves_and_fails_over", resolvers::dnsmasq, Need::Dns(&["dnsmasq", "-v"])),
    concurrent("dns::haproxy_follows_srv_records", resolvers::haproxy, Need::Dns(&["haproxy", "-v"])),
    concurrent(
        "dns::answers_continue_with_two_of_three_nodes_down",
        dns_outages::two_of_three,
        Need::Dns(&[]),
    ),
    case("dns::a_cut_off_node_without_a_replica_answers", dns_outages::one_of_seven, Need::Dns(&[])),
    concurrent(
        "consul::requests_are_answered_as_consul_does",
        consul::compared::routes,
        Need::Consul(&["consul", "version"]),
    ),
    concurrent(
        "consul::random_calls_on_keys_are_answered_as_consul_does",
        consul::compared_keys::random_calls,
        Need::Consul(&["consul", "version"]),
    ),
    concurrent(
        "consul::random_calls_on_services_are_answered_as_consul_does",
        consul::compared_services::random_calls,
        Need::Consul(&["consul", "version"]),
    ),
    concurrent(
        "consul::its_commands_keep_keys_and_locks_through_the_loss_of_nodes",
        consul::commands::kv_and_lock,
        Need::Consul(&["consul", "version"]),
    ),
    concurrent(
        "consul::its_commands_register_and_watch_services",
        consul::service_commands::run,
        Need::Consul(&["consul", "version"]),
    ),
    concurrent(
        "consul::vault_never_has_two_active_servers",
        consul::vault::faults,
        Need::Consul(&["sh", "-c", "command -v vault"]),
    ),
    concurrent("consul::patroni_never_has_two_primaries", consul::patroni::faults, Need::PatroniAndCurl),
    concurrent(
        "consul::terraform_locks_and_stores_a_large_state",
        consul::terraform::state,
        Need::Consul(&["env", "CHECKPOINT_DISABLE=1", "terraform", "version"]),
    ),
    concurrent(
        "consul::nomad_deploys_a_job_with_a_check",
        consul::nomad::job,
        Need::Consul(&["nomad", "version"]),
    ),
    concurrent(
        "consul::prometheus_scrapes_through_the_loss_of_nodes",
        consul::clients::prometheus,
        Need::Consul(&[consul::clients::PROMETHEUS, "--version"]),
    ),
    concurrent(
        "consul::traefik_routes_through_the_loss_of_nodes",
        consul::clients::traefik,
        Need::Consul(&["traefik", "version"]),
    ),
    case("backup::a_bank_is_restored_to_its_total_despite_kills", backup::bank, Need::Nothing),
    case("backup::every_point_of_a_destroyed_ring_has_its_total", backup::continuous::disaster, Need::S3),
    case(
        "backup::what_status_calls_saved_survives_an_unreliable_bucket",
        backup::proof::harms,
        Need::Nothing,
    ),
    case(
        "backup::a_stalled_sign_of_life_delays_no_delta",
        backup::sign_of_life::delays_no_delta,
        Need::Nothing,
    ),
    case("backup::a_distant_restore_downloads_each_delta_once", backup::distant::long_chain, Need::Nothing),
    concurrent(
        "backup::the_previous_release_restores_a_chain",
        backup::continuous::previous_release,
        Need::Bucket(&Need::Previous),
    ),
    concurrent(
        "backup::s3_and_a_rotated_secret_restore_keys_and_users",
        backup::scheduled::total_loss,
        Need::S3,
    ),
    concurrent(
        "backup::a_replicated_or_undeleted_bucket_keeps_its_backups",
        backup::protected::replicated,
        Need::Minio,
    ),
    concurrent("backup::a_locked_bucket_gets_every_backup", backup::protected::locked, Need::Minio),
    concurrent("standby::it_needs_only_to_read_its_bucket", backup::standby::read_only, Need::Minio),
    concurrent("standby::the_drill_runs_as_written", manual::examples::standby, Need::MinioAndNetwork),
    concurrent("backup::s3_refuses_a_wrong_key_or_bucket", backup::scheduled::wrong_settings, Need::S3),
    concurrent("backup::s3_faults_are_reported_and_leave_no_parts", backup::scheduled::faults, Need::S3),
    concurrent("backup::s3_keeps_the_order_despite_wrong_clocks", backup::scheduled::wrong_clocks, Need::S3),
    concurrent(
        "backup::etcd_snapshots_of_this_and_the_previous_release_are_restored",
        backup::etcd_snapshots,
        Need::Previous,
    ),
    case("copy_from_etcd::it_follows_through_faults", copy_from_etcd::follow, Need::EtcdAndEtcdctl),
    concurrent("copy_from_etcd::writers_and_compaction_end_it", copy_from_etcd::errors, Need::EtcdAndEtcdctl),
    concurrent(
        "copy_from_etcd::small_keys_before_large_ones_cause_no_large_page",
        copy_from_etcd::pages,
        Need::EtcdAndEtcdctl,
    ),
    concurrent("copy_from_etcd::the_source_has_tls_and_users", copy_from_etcd::secured, Need::EtcdAndEtcdctl),
    concurrent("copy_command::all_keys_go_into_another_ring", copy_command::same_version, Need::Nothing),
    concurrent(
        "copy_command::collections_leases_and_ttls_are_copied",
        copy_command::everything,
        Need::Nothing,
    ),
    concurrent(
        "copy_command::the_previous_release_can_be_the_source",
        copy_command::last_release,
        Need::Previous,
    ),
    concurrent("compatibility::scripts_keep_working", compatibility::script, Need::Previous),
    concurrent(
        "status_counts::collections_and_leases_are_counted",
        status_counts::collections_and_leases,
        Need::Nothing,
    ),
    concurrent("status_counts::refused_writes_are_a_finding", status_counts::refused_writes, Need::Nothing),
    concurrent(
        "users_file::an_edit_keeps_owner_and_symlink",
        users_file::keeps_owner_and_symlink,
        Need::Nothing,
    ),
    concurrent("users_file::concurrent_edits_are_all_kept", users_file::concurrent_edits, Need::Nothing),
    concurrent("users_file::streams_and_status_follow_it", users_file::streams_and_findings, Need::Nothing),
    case("browser::the_dashboard_works_end_to_end", browser::dashboard, Need::Browser),
    case("browser::an_outage_is_explained_and_views_are_stale", browser::outage, Need::Browser),
    case("browser::the_overview_shows_one_node", browser::overview_of_one, Need::Browser),
    case("browser::the_overview_shows_three_nodes", browser::overview_of_three, Need::Browser),
    case("browser::the_overview_shows_fifty_nodes", browser::overview_of_fifty, Need::Browser),
    case("browser::cross_site_requests_fail_and_a_login_persists", browser::csrf_and_login, Need::Browser),
    concurrent("monitoring::alert_rules_fire_when_they_should", monitoring::rules, Need::Prometheus),
    concurrent("monitoring::every_panel_has_data", monitoring::panels, Need::Prometheus),
    concurrent("stale_reads::a_lone_survivor_answers", stale_reads::two_of_three_down, Need::Etcdctl),
    case(
        "stale_reads::a_cut_off_node_answers_for_its_replicas",
        stale_reads::one_of_seven_cut_off,
        Need::Etcdctl,
    ),
    concurrent("etcd::its_command_line_works_unchanged", etcd::commands, Need::Etcdctl),
    concurrent("etcd::key_spaces_are_kept_apart", etcd::key_spaces, Need::Etcdctl),
    case("etcd::watches_locks_and_writes_outlive_a_node", etcd::kill_one, Need::Etcdctl),
    concurrent("etcd::leader_election_works_over_the_json_gateway", etcd_gateway::leader, Need::Nothing),
    concurrent("etcd::random_calls_are_answered_as_etcd_does", etcd_gateway::compared, Need::Etcd),
    case("etcd::without_a_quorum_it_answers_as_etcd_does", etcd_gateway::compared_without_quorum, Need::Etcd),
    concurrent("etcd::users_are_answered_as_etcd_does", etcd_gateway::compared_with_users, Need::Etcd),
    concurrent("etcd::the_tests_of_its_clients_pass", etcd_suites::clients, Need::EtcdClients),
    case("etcd::the_tests_of_its_client_in_rust_pass", etcd_suites::rust_client, Need::Protoc),
    case("kube_apiserver::it_stays_correct_through_faults", kube_apiserver::faults, Need::KubeApiserver),
    case("kube_apiserver::restarts_of_nodes_cause_no_error", kube_apiserver::graceful, Need::KubeApiserver),
    concurrent(
        "kube_apiserver::kubeadm_accepts_the_ring",
        kube_apiserver::kubeadm::preflight,
        Need::KubeApiserver,
    ),
    case("kube_apiserver::it_is_restored_into_a_larger_ring", kube_apiserver::restored, Need::KubeApiserver),
    case(
        "kube_apiserver::it_moves_in_from_etcd",
        kube_apiserver::moving::from_etcd,
        Need::KubeApiserverAndEtcd,
    ),
    case(
        "kube_apiserver::four_control_planes_share_a_ring",
        kube_apiserver::key_spaces::four_control_planes,
        Need::KubeApiserverAndEtcd,
    ),
    case("kube_apiserver::it_restarts_with_a_large_resource", kube_apiserver::large, Need::KubeApiserver),
    case(
        "kube_apiserver::it_survives_an_upgrade_from_the_previous_release_and_an_outage",
        kube_apiserver::upgrade_and_outage,
        Need::KubeApiserverAndPrevious,
    ),
    case(
        "lasting_faults::healthy_nodes_serve_despite_lost_packets",
        lasting_faults::short,
        Need::KubeApiserver,
    ),
    case("lasting_faults::compared_with_etcd", lasting_faults::compared, Need::AllLastingFaults),
    case("life_cycle::every_interface_works_from_bootstrap_to_restore", life_cycle::run, Need::LifeCycle),
    concurrent("file_systems::a_full_ext4_serves_reads_and_deletes", file_systems::ext4, Need::FileSystems),
    concurrent("file_systems::a_full_xfs_serves_reads_and_deletes", file_systems::xfs, Need::FileSystems),
    concurrent("file_systems::a_full_ext3_serves_reads_and_deletes", file_systems::ext3, Need::FileSystems),
    concurrent(
        "file_systems::a_full_btrfs_without_copy_on_write_serves_reads_and_deletes",
        file_systems::btrfs_without_copy_on_write,
        Need::FileSystems,
    ),
    concurrent(
        "file_systems::a_full_btrfs_ends_neither_a_node_nor_its_start",
        file_systems::btrfs,
        Need::FileSystems,
    ),
    concurrent(
        "file_systems::one_that_reports_no_size_is_not_full",
        file_systems::without_a_size,
        Need::FileSystems,
    ),
    case("backlog::large_writes_behind_a_paused_node_block_nothing", backlog::behind_a_pause, Need::Faults),
    case("backlog::concurrent_large_writes_block_nothing", backlog::concurrent_writes, Need::Faults),
    case("overload::expensive_patches_delay_no_other_key", overload::patches, Need::Nothing),
    case("overload::a_node_with_too_many_clients_is_not_suspected", overload::clients, Need::Nothing),
    case("overload::a_crowd_on_one_key_commits_with_a_tenth_of_a_core", overload::crowd, Need::Nothing),
    case("overload::a_slow_transaction_commits_with_a_tenth_of_a_core", overload::rename, Need::Nothing),
    case("overload::replacing_a_node_exceeds_no_memory_limit", overload::replacement, Need::Faults),
    concurrent("leases::time_without_a_quorum_does_not_count", leases::lost_quorum, Need::Faults),
    concurrent("leases::they_expire_while_a_node_keeps_crashing", leases::crash_loop, Need::Faults),
    concurrent("patroni::it_fails_over_only_when_the_primary_dies", patroni::faults, Need::Patroni),
    case("containers::three_started_at_once_form_one_ring", containers::three, Need::Engine),
    case("containers::writes_continue_when_any_node_is_killed", containers::kill_one, Need::Engine),
    case("containers::docker_stop_fails_no_call", containers::stop_one, Need::Engine),
    case("containers::the_first_node_rejoins_after_a_crash", containers::first_rejoins, Need::Engine),
    concurrent("containers::one_without_settings_is_usable", containers::lone, Need::Engine),
    case("containers::one_without_ipv6_serves_ipv4", containers::without_ipv6, Need::Engine),
    case("containers::compose_makes_a_durable_ring_with_tls", containers::composed_with_tls, Need::Compose),
    case(
        "container_discovery::compose_registers_labelled_containers",
        container_discovery::composed,
        Need::Compose,
    ),
    case(
        "container_discovery::a_container_is_found_from_another_host",
        container_discovery::on_three_hosts,
        Need::Engines,
    ),
    case(
        "container_discovery::the_guides_recipe_routes_around_a_lost_host",
        discovery_recipe::on_three_hosts,
        Need::EnginesAndTraefik,
    ),
    case(
        "container_discovery::proxies_outlast_a_lost_quorum_a_restart_and_a_restore",
        discovery_outages::on_three_hosts,
        Need::EnginesAndTraefik,
    ),
    case("multi_host::a_ring_survives_the_loss_of_any_host", multi_host::by_run, Need::Engines),
    case("multi_host::nine_nodes_lose_any_one_of_three_hosts", multi_host::nine_nodes, Need::Engines),
    case("multi_host::a_stack_is_updated_without_a_failed_call", multi_host::as_stack, Need::Engines),
    case("multi_host::both_ways_work_with_tls_and_users", multi_host::secured, Need::Engines),
    concurrent("overlay::a_join_restarts_and_a_cut_lose_nothing", overlay::short, Need::Engines),
    case("overlay::memory_only_nodes_outlast_long_cuts", overlay::memory_only, Need::Engines),
    case("overlay::durable_nodes_outlast_long_cuts_and_packet_loss", overlay::durable, Need::Engines),
    concurrent(
        "far_hosts::a_first_node_without_join_addresses_rejoins",
        far_hosts::first_node_without_join_addresses,
        Need::Faults,
    ),
    case("far_hosts::a_failover_is_not_reported_as_etcds_no_leader", far_hosts::etcd_failover, Need::Faults),
    case("debian::a_package_keeps_the_data_when_it_is_upgraded", debian::package, Need::Systemd),
    case(
        "debian::the_previous_release_keeps_its_etcd_data",
        debian::from_last_release,
        Need::SystemdAndPrevious,
    ),
    concurrent("debian::a_secured_node_is_restarted_and_guarded", debian::secured, Need::Systemd),
    concurrent("debian::a_lone_node_moves_to_a_secret", debian::moves_to_a_secret, Need::Systemd),
    concurrent("debian::a_node_and_an_agent_serve_port_53", debian::agent, Need::Systemd),
    concurrent("debian::the_backup_timer_saves_a_backup", debian::backup_timer, Need::Systemd),
    concurrent("kubernetes::the_cron_job_saves_a_backup", kubernetes::cron_job, Need::Manifests),
    concurrent("kubernetes::the_manifest_fits_its_schemas_and_a_node", kubernetes::manifest, Need::Manifests),
    case(
        "kubernetes::an_update_stops_no_second_pod",
        kubernetes::update::keeps_a_quorum,
        Need::KubeControllers,
    ),
    concurrent("kubernetes::leave_and_probes_reach_a_secured_node", kubernetes::secured, Need::Manifests),
    concurrent("helm::the_chart_passes_lint_and_agrees_with_the_manifests", helm::rendered, Need::Helm),
    case(
        "helm::a_secured_ring_is_installed_upgraded_and_scaled",
        helm::installed,
        Need::Bucket(&Need::HelmAndKubeControllers),
    ),
    case("upgrade_paths::compose", upgrade_paths::compose, Need::UpgradePath(&Need::Compose)),
    case("upgrade_paths::debian", upgrade_paths::package, Need::UpgradePath(&Need::Systemd)),
    case("upgrade_paths::three_hosts", upgrade_paths::three_hosts, Need::UpgradePath(&Need::Engines)),
    case("upgrade_paths::stack", upgrade_paths::stack, Need::UpgradePath(&Need::Engines)),
    concurrent("archive::it_is_reproducible_and_runs", archive::archive, Need::Nothing),
];

/// Why a prerequisite is missing on this machine, if it is.
fn unmet(need: Need) -> Option<String> {
    match need {
        Need::Nothing => None,
        Need::Clocks => clocks::missing(),
        Need::S3 => backup::scheduled::missing(),
        Need::Minio => backup::protected::missing(),
        Need::MinioAndNetwork => unmet(Need::Minio).or_else(machines::network_missing),
        Need::Bucket(need) => harness::s3::missing().or_else(|| unmet(*need)),
        Need::Network => machines::network_missing(),
        Need::Haproxy => {
            etcd::missing("haproxy", "-v").or_else(machines::network_missing).or_else(languages::go_missing)
        }
        Need::Nginx => {
            etcd::missing("nginx", "-v").or_else(machines::network_missing).or_else(languages::go_missing)
        }
        Need::FileSystems => file_systems::missing(),
        Need::Faults => network::missing(),
        Need::Engine => docker::missing(),
        Need::Compose => docker::compose_missing(),
        Need::Engines => machines::engine_missing(),
        Need::EnginesAndTraefik => discovery_recipe::missing(),
        Need::Manual => manual::examples::missing(),
        Need::ManualAndEngines => unmet(Need::Manual).or_else(machines::engine_missing),
        Need::Dns(program) => dns::missing(program),
        Need::Consul(program) => dns::missing(program).or_else(|| dns::missing(&["curl", "--version"])),
        Need::Erlang => erlang_clients::missing(),
        Need::Java => erlang_clients::java_missing(),
        Need::Systemd => machines::systemd_missing(),
        Need::SystemdAndPrevious => machines::systemd_missing().or_else(|| release::previous_program().err()),
        Need::Python => interpreter(GRPC).err(),
        Need::PythonAndNode => etcd::missing("python3", "-V").or_else(|| etcd::missing("node", "-v")),
        Need::Go => languages::go_missing(),
        Need::GoAndPrevious => languages::go_missing().or_else(|| unmet(Need::Previous)),
        Need::Stubs => stubs::missing(),
        Need::Manifests => interpreter(MANIFESTS).err(),
        Need::Kustomize => etcd::missing("kubectl", "--help").or_else(|| unmet(Need::Manifests)),
        Need::Helm => {
            etcd::missing("helm", "version").or_else(monitoring::missing).or_else(|| unmet(Need::Kustomize))
        }
        Need::HelmAndKubeControllers => helm::cluster_missing().or_else(|| unmet(Need::Helm)),
        Need::Browser => browser::missing().or_else(|| interpreter(BROWSER).err()),
        Need::Prometheus => monitoring::missing(),
        Need::Etcdctl => etcd::missing("etcdctl", "version"),
        Need::Etcd => etcd::missing("etcd", "--version"),
        Need::EtcdAndEtcdctl => copy_from_etcd::missing(),
        Need::KubeApiserverAndEtcd => kube_apiserver::missing().or_else(|| unmet(Need::Etcd)),
        Need::Protoc => etcd::missing("protoc", "--version"),
        Need::EtcdClients => {
            etcd::missing("etcdctl", "version").or_else(|| interpreter(etcd_suites::CLIENTS).err())
        }
        Need::KubeControllers => kubernetes::update::missing(),
        Need::KubeApiserver => kube_apiserver::missing(),
        Need::KubeApiserverAndPrevious => {
            kube_apiserver::missing().or_else(|| release::previous_program().err())
        }
        Need::AllLastingFaults => lasting_faults::missing().or_else(|| unmet(Need::KubeApiserverAndEtcd)),
        Need::LifeCycle => unmet(Need::Consul(&[])).or_else(|| unmet(Need::Previous)),
        Need::Patroni => patroni::instance::missing(),
        Need::PatroniAndCurl => patroni::instance::missing().or_else(|| unmet(Need::Consul(&[]))),
        Need::Previous => release::previous_program().err(),
        Need::UpgradePath(need) => upgrade_paths::missing().or_else(|| unmet(*need)),
    }
}

fn main() -> ExitCode {
    runner::main(CASES)
}
