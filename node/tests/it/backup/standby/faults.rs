//! A standby's nodes are killed or paused at each step, while its source changes.

use super::{Sites, connect};
use crate::common::launch::{TIMEOUT, wait};
use client::Value;
use harness::address::addresses;
use harness::process::Node;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// What a node logs before each step.
const STEPS: [&str; 9] = [
    "reads a full backup",
    "begins a stage",
    "stages a link",
    "commits a link",
    "applies a link",
    "has applied a link",
    r#""step":"NotAsked""#,
    r#""step":"Stopping""#,
    r#""step":"Opening""#,
];
const KEYS: u32 = 300;

pub(super) struct SetOnDrop<'a>(pub(super) &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Changes keys in all partitions, collections, quotas, users, indexes and rules.
fn keep_changing(sites: &Sites, source: &Node, is_over: &AtomicBool) {
    harness::poll::block_on(async {
        let kv = connect(source).await;
        for number in (0_u32..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let (key, value) = (format!("k{}", number * 7 % KEYS), Value::int(number.into()));
            let (key, value, collection) = (&key, &value, &format!("c{}", number % 5));
            let change = kv.transaction(|tx| async move {
                tx.delete(&format!("k{}", number * 11 % KEYS)).await?;
                tx.put(key, value).await?;
                tx.collection(collection).put(key, value).await
            });
            change.await.unwrap();
            let round = number / 40;
            if number % 40 == 0 {
                sites.run(
                    source,
                    &[
                        &format!("user role set r{round} --read k{round}"),
                        &format!("user add u{round} --role r{round}"),
                    ],
                );
                sites.run(
                    source,
                    &[
                        &format!("index add f{round} --prefix k"),
                        &format!("keep-history doc/ --for {}m", round + 1),
                    ],
                );
                sites.run(source, &[&format!("collection quota c{} --keys {}", round % 5, 1000 + round)]);
            } else if number % 40 == 20 && round > 0 {
                sites.run(
                    source,
                    &[
                        &format!("user remove u{}", round - 1),
                        &format!("index remove f{} --prefix k", round - 1),
                    ],
                );
                sites.run(source, &[&format!("collection delete c{} --yes", round % 5)]);
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    });
}

/// Returns the node that logs a step next.
fn next_to_log(nodes: &[Node], before: &[usize], step: &str) -> usize {
    let began = Instant::now();
    loop {
        if let Some(index) =
            (0..nodes.len()).find(|index| nodes[*index].log().matches(step).count() > before[*index])
        {
            return index;
        }
        assert!(
            began.elapsed() < TIMEOUT,
            "no node logs {step:?}: {:#?}",
            nodes.iter().map(Node::log).collect::<Vec<_>>()
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Starts a standby, and strikes at a step. With `is_killed`, all nodes are killed. Otherwise the acting node
/// is paused until the others have promoted the ring, so all that it was about to send arrives late.
fn strike(sites: &Sites, source: &Node, step: &str, is_killed: bool) {
    let plan = sites.standby_nodes(&addresses::<3>(), "saved").flags(&["--data-dir", "data-{ip}"]).seeds(3);
    let plan = plan.env(&[("WIRE_TEST_STANDBY_PAUSE_MS", "100")]);
    let mut nodes = plan.spawn_nodes().unwrap();
    let has_point = |status: &serde_json::Value| {
        status["standby"]["lag_ms"].is_u64() && status["tolerated_failures"] == 1
    };
    let is_first_load = step == STEPS[0];
    if !is_first_load || !is_killed {
        sites.wait_status(&nodes[0], "the standby has a point", has_point);
    }
    let before: Vec<_> = nodes
        .iter()
        .map(|node| if is_first_load && is_killed { 0 } else { node.log().matches(step).count() })
        .collect();
    let mut promotion = step.contains(r#""step":"#).then(|| {
        let mut promote = sites.0.kvnode();
        promote
            .args(["promote", "--yes", "--endpoint", &nodes[0].endpoint()])
            .env("KVNODE_TOKEN", super::ROOT_TOKEN);
        promote.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()).spawn().unwrap()
    });
    if is_first_load && !is_killed {
        // The standby is behind the new base, so it compares its data with it.
        nodes.iter().for_each(|node| node.signal("STOP").unwrap());
        std::thread::sleep(Duration::from_secs(1));
        sites.run(source, &["backup --now"]);
        std::thread::sleep(Duration::from_secs(3));
        nodes.iter().for_each(|node| node.signal("CONT").unwrap());
    }
    // The first load is cut off when all its data is in the partitions.
    let acting = next_to_log(&nodes, &before, if is_first_load && is_killed { STEPS[3] } else { step });
    let paused = if is_killed {
        nodes.swap(0, acting);
        nodes.drain(..).for_each(|node| node.kill().unwrap());
        nodes = plan.spawn_nodes().unwrap();
        None
    } else {
        nodes[acting].signal("STOP").unwrap();
        Some(nodes.remove(acting))
    };
    if let Some(promotion) = &mut promotion {
        _ = promotion.kill();
        promotion.wait().unwrap();
    } else if is_first_load || !is_killed {
        // Another node takes over, and moves on.
        sites.wait_current(&nodes[0]);
    }
    let mut point = String::new();
    wait(&format!("the standby is promoted after {step:?}"), || {
        let promoted =
            serde_json::from_str::<serde_json::Value>(&sites.0.root(&nodes[0], "promote --yes -o json").out);
        point = promoted.unwrap_or_default()["point"].as_str().unwrap_or_default().to_owned();
        !point.is_empty()
    });
    if let Some(paused) = &paused {
        paused.signal("CONT").unwrap();
        paused.wait_log("the ring was promoted", TIMEOUT).unwrap();
    }
    println!("{step:?}, killed: {is_killed}: {point}");
    sites.assert_equals_point(&nodes[0], &point);
}

fn strike_at_each_step(is_killed: bool) {
    let (sites, is_over) = (Sites::new(), AtomicBool::new(false));
    let source = sites.source();
    std::thread::scope(|scope| {
        let _ends_changes = SetOnDrop(&is_over);
        scope.spawn(|| keep_changing(&sites, &source, &is_over));
        STEPS.into_iter().for_each(|step| strike(&sites, &source, step, is_killed));
    });
}

#[test]
#[ignore = "slow"]
fn a_standby_that_is_killed_at_any_step_is_promoted_to_one_saved_point() {
    strike_at_each_step(true);
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_paused_at_any_step_changes_nothing_when_it_goes_on() {
    strike_at_each_step(false);
}

/// The ballast makes a base take longer than an interval, so the old chain goes on beyond its cut.
#[test]
#[ignore = "slow"]
fn a_standby_that_is_past_a_new_base_goes_on_with_its_deltas() {
    let (sites, is_over) = (Sites::new(), AtomicBool::new(false));
    let source = sites.source();
    harness::poll::block_on(async {
        let kv = connect(&source).await;
        for number in 0..100 {
            let ballast: Vec<u8> = (0..1 << 17).flat_map(|_| rand::random::<u64>().to_le_bytes()).collect();
            kv.put(&format!("ballast/{number}"), Value::bytes(&ballast)).await.unwrap();
        }
    });
    let standby = sites.standby("saved");
    std::thread::scope(|scope| {
        let _ends_changes = SetOnDrop(&is_over);
        scope.spawn(|| keep_changing(&sites, &source, &is_over));
        let has_skipped = (0..5).any(|_| {
            sites.wait_current(&standby);
            sites.run(&source, &["backup --now --timeout 60s"]);
            std::thread::sleep(Duration::from_secs(3));
            sites.wait_current(&standby);
            standby.log().contains("without reading its full backup")
        });
        assert!(has_skipped, "{}", standby.log());
    });
    let ballast: Vec<_> = (0..100).map(|number| format!("del ballast/{number}")).collect();
    sites.run(&source, &ballast.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(sites.wait_current(&standby)["standby"]["damage"], "");
    sites.promote(&standby);
    super::assert_same(&sites.content(&standby), &sites.content(&source));
}

#[test]
#[ignore = "slow"]
fn a_standby_that_has_lost_partitions_is_promoted_only_after_it_is_loaded_again() {
    let sites = Sites::new();
    let source = sites.source();
    (0..40).for_each(|number| sites.run(&source, &[&format!("put k{number} v")]));
    let expected = sites.content(&source);
    // Depending on the victim, the record of the point is lost too, or survives.
    for victim in 0..2 {
        let plan = sites.standby_nodes(&addresses::<2>(), "saved").flags(&["--replication-factor", "1"]);
        let mut nodes = plan.spawn_nodes().unwrap();
        sites.wait_current(&nodes[1]);
        sites.0.wait_healthy(super::ROOT_TOKEN, &nodes);
        sites.wait_status(&nodes[1], "the second node has keys", |status| status["keys"].as_u64() > Some(0));
        nodes.remove(victim).kill().unwrap();
        std::fs::rename(sites.0.path("saved"), sites.0.path("hidden")).unwrap();
        // Before the loss is noticed, a salvage must either recover the partitions or fail.
        wait("the ring is salvaged", || sites.0.root(&nodes[0], "salvage --yes").code == Some(0));
        sites.0.root(&nodes[0], "promote --yes").fails(4, "KV-BAK-018");
        sites.wait_status(&nodes[0], "no point is shown", |status| status["standby"]["point"] == "");

        std::fs::rename(sites.0.path("hidden"), sites.0.path("saved")).unwrap();
        sites.wait_current(&nodes[0]);
        sites.promote(&nodes[0]);
        super::assert_same(&sites.content(&nodes[0]), &expected);
    }
}

#[test]
#[ignore = "slow"]
fn a_standby_follows_a_source_whose_salvage_has_lost_the_record_of_its_backups() {
    // Either node may hold the ring's own collection.
    let has_lost_record = |victim: usize| {
        let sites = Sites::new();
        let plan = sites.0.rooted_nodes(&addresses::<2>()).history(None).flags(&super::SOURCE_FLAGS);
        let mut nodes = plan.flags(&["--replication-factor", "1"]).spawn_nodes().unwrap();
        sites.0.wait_healthy(super::ROOT_TOKEN, &nodes);
        (0..20).for_each(|number| sites.run(&nodes[0], &[&format!("put k{number} v")]));
        let standby = sites.standby("saved");
        sites.wait_current(&standby);
        sites.wait_status(&nodes[1], "the second node has keys", |status| status["keys"].as_u64() > Some(0));
        nodes.remove(victim).kill().unwrap();
        wait("the ring is salvaged", || sites.0.root(&nodes[0], "salvage --yes").code == Some(0));
        wait("the source serves", || sites.0.root(&nodes[0], "put after salvage").code == Some(0));

        sites.wait_current(&standby);
        let files =
            Vec::from_iter(std::fs::read_dir(sites.0.path("saved")).unwrap().map(|f| f.unwrap().path()));
        assert!(files.iter().all(|file| file.extension() != Some("forked".as_ref())), "{files:?}");
        sites.promote(&standby);
        super::assert_same(&sites.content(&standby), &sites.content(&nodes[0]));
        nodes[0].log().contains("a salvage has lost the record")
    };
    assert!((0..2).cycle().take(16).any(has_lost_record));
}
