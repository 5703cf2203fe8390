//! The image's health check, on whose failure Swarm kills a container.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common::folder::run;
use crate::common::launch::{self, kvnode, wait};

#[test]
#[ignore = "slow"]
fn after_its_first_success_the_check_spares_a_process_without_a_quorum_but_not_the_next_process() {
    let [node, peer] = launch::ring();
    let ip = node.ip();
    let check = || {
        let (exit, output) =
            run(kvnode().env("LISTEN_ADDRESS", ip.to_string()).args(["healthcheck", "--or-awaiting-names"]));
        format!("{} {}", exit.unwrap(), output.lines().next().unwrap_or_default())
    };
    wait("the check passes", || check() == "0 ready");
    peer.signal("STOP").unwrap();
    wait("the quorum is lost", || !node.is_ready());
    assert_eq!(check(), "0 live, but not ready");
    node.signal("STOP").unwrap();
    assert_eq!(check(), "0 not live for less than a minute");

    node.kill().unwrap();
    let next = launch::spawn(ip, &[peer.ip()], &[]);
    next.wait_log("kvnode starts", launch::TIMEOUT).unwrap();
    assert_eq!(check(), "1 not ready");
}
