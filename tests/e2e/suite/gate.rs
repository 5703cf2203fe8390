//! The system tests that every change must pass. `.ci/full` runs the others.
//!
//! With the gate's chaos runs, they have a budget of four minutes on two cores. They run debug builds, of the
//! previous release too, so none of them may depend on speed.

/// The beginnings of their names. They start in this order, so the long ones come first.
pub(crate) const CASES: &[&str] = &[
    "overlay::a_join_restarts_and_a_cut_lose_nothing",
    "manual::",
    "compatibility::",
    // Each protocol, with its real client or against its original.
    "languages::the_python_examples_survive_the_loss_of_their_node",
    "languages::the_python_package_passes_its_tests",
    "client_faults::a_killed_node",
    "client_faults::only_a_single_write",
    "client_faults::a_commit_that_is_held",
    "client_faults::a_wrong_client",
    "scalaris::the_suites_of_its_clients_pass",
    "erlang::erl_calls_every_function",
    "etcd::random_calls_are_answered_as_etcd_does",
    "consul::requests_are_answered_as_consul_does",
    "dns::a_large_service_is_served_over_pipelined_tcp",
    // These take seconds.
    "rejoin::a_restarted_first_node_starts_no_second_ring",
    "usage_errors::",
    "users_file::",
    "processes::a_lone_node_answers_without_any_setting",
    "processes::listen_address_wins_over_the_image",
    "processes::the_wildcard_address_is_dual_stack",
    "erlang::the_store_is_shared_and_calls_are_bounded",
    "erlang::an_unknown_outcome_is_never_an_abort",
    "scalaris::the_example_transfers_atomically",
    "status_counts::collections_and_leases_are_counted",
    "watches::end_when_their_ring_is_dissolved",
    "monitoring::alert_rules_fire_when_they_should",
];
