//! `healthcheck` agrees with a node whose secret is not the one that the probe reads, or that its peers have.

use super::site::{SECRET, Site};
use crate::common::folder::run;
use crate::common::launch::{self, wait};
use harness::address::address;

#[test]
fn a_node_that_ignores_its_secret_file_stays_ready() {
    let site = Site::new();
    let node = site.node("");
    site.write("ring.secret", &site.run("secret new").ok());
    let mut probe = site.0.kvnode();
    probe
        .arg("healthcheck")
        .envs([("LISTEN_ADDRESS", &*node.ip().to_string()), ("KVNODE_SECRET_FILE", "ring.secret")]);
    assert_eq!(run(&mut probe), (Some(0), "ready\n".to_owned()));
    site.root(&node, "healthcheck").fails(1, "the secrets differ");
}

#[test]
#[ignore = "slow"]
fn a_node_that_a_ready_peer_locks_out_is_not_healthy() {
    let (site, stranger) = (Site::new(), Site::new());
    for (of_peer, own) in [
        (SECRET, "ring.secret"),
        (SECRET, ""),
        ("", "ring.secret"),
        ("--secret-file ring.secret --tls mutual", "ring.secret"),
    ] {
        let peer = site.nodes(&[address()], of_peer).spawn_node(0).unwrap();
        site.wait_ready(&peer, if of_peer.is_empty() { "" } else { SECRET });
        let (ip, join) = (address(), peer.ip().to_string());
        let mut env = vec![("KVNODE_DATA_DIR", format!("data-{ip}"))];
        env.extend((!own.is_empty()).then(|| ("KVNODE_SECRET_FILE", own.to_owned())));
        let pairs: Vec<(&str, &str)> = env.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let node = stranger.nodes(&[ip], "").env(&pairs).spawn_joining(0, &[peer.ip()]).unwrap();
        node.wait_log("kvnode starts", launch::TIMEOUT).unwrap();
        let check = |flag: &str| {
            let mut probe = stranger.0.kvnode();
            probe
                .args(["healthcheck", flag])
                .envs(pairs.clone())
                .envs([("LISTEN_ADDRESS", &ip.to_string()), ("JOIN_IP", &join)]);
            run(&mut probe)
        };
        wait("the node answers", || check("--live").0 == Some(0));
        assert_eq!(check("--or-awaiting-names").0, Some(1), "{of_peer}, {own}");
        drop(peer);
        assert_eq!(check("--or-awaiting-names").1, "waiting for its join addresses\n");
    }
}
