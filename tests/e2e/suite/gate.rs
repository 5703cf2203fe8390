//! The system tests that every change must pass: one for each feature and protocol. `.ci/full` runs the others.
//!
//! The quick cases always run. They cover gRPC, usage errors, rejoining and the users file.

pub(crate) const CASES: &[&str] = &[
    // Protocols, with their real clients.
    "languages::the_python_examples_survive_the_loss_of_their_node",
    "scalaris::the_suites_of_its_clients_pass",
    "erlang::erl_calls_every_function",
    "etcd::random_calls_are_answered_as_etcd_does",
    "etcd::its_command_line_works_unchanged",
    "etcd::key_spaces_are_kept_apart",
    "kube_apiserver::restarts_of_nodes_cause_no_error",
    "consul::random_calls_on_keys_are_answered_as_consul_does",
    "consul::random_calls_on_services_are_answered_as_consul_does",
    "consul::requests_are_answered_as_consul_does",
    "dns::answers_continue_with_two_of_three_nodes_down",
    "browser::the_dashboard_works_end_to_end",
    // The ring.
    "life_cycle::every_interface_works_from_bootstrap_to_restore",
    "processes::a_ring_grows_to_nine_and_shrinks_to_one",
    "memory::values_that_do_not_fit_are_refused_in_time",
    "backlog::large_writes_behind_a_paused_node_block_nothing",
    "leases::time_without_a_quorum_does_not_count",
    "stale_reads::a_lone_survivor_answers",
    // Operations.
    "backup::etcd_snapshots_of_this_and_the_previous_release_are_restored",
    "copy_command::collections_leases_and_ttls_are_copied",
    "copy_from_etcd::the_source_has_tls_and_users",
    "monitoring::alert_rules_fire_when_they_should",
    "observability::command_line_and_dashboard_agree",
    "manual::the_examples_run_as_written",
    // Deployments.
    "overlay::a_join_restarts_and_a_cut_lose_nothing",
    "containers::compose_makes_a_durable_ring_with_tls",
    "container_discovery::compose_registers_labelled_containers",
    "manual::the_production_guide_runs_as_written",
    "kubernetes::the_manifest_fits_its_schemas_and_a_node",
    "archive::it_is_reproducible_and_runs",
];
