//! The Grafana dashboard and the alert rules match the metrics that a node exports.

use crate::common::faulty::FaultyNode;
use crate::common::{http_get, http_post};
use std::collections::BTreeSet;
use telemetry::metrics::{METRICS, MetricKind, find};

const DASHBOARD: &str = include_str!("../../../deploy/grafana/kvnode.json");
const RULES: &str = include_str!("../../../deploy/prometheus/alerts.yml");
const RULES_TEST: &str = include_str!("../../../deploy/prometheus/alerts_test.yml");

/// Words of a text that look like metrics.
fn names(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|w| w.starts_with("kvnode_"))
        .collect()
}

fn is_known(name: &str) -> bool {
    let of_histogram = ["_bucket", "_sum", "_count"].iter().filter_map(|s| name.strip_suffix(s));
    find(name).is_some_and(|m| m.kind != MetricKind::Histogram)
        || of_histogram.into_iter().any(|n| find(n).is_some_and(|m| m.kind == MetricKind::Histogram))
}

#[test]
fn dashboard_rules_and_their_tests_name_existing_metrics_only() {
    for (what, text) in [("dashboard", DASHBOARD), ("rules", RULES), ("tests of the rules", RULES_TEST)] {
        for name in names(text) {
            assert!(is_known(name), "{what}: there is no {name}");
        }
    }
}

#[test]
fn every_alert_is_tested_both_ways() {
    let alerts: Vec<&str> = RULES.lines().filter_map(|l| l.trim().strip_prefix("- alert: ")).collect();
    assert!(!alerts.is_empty());
    for alert in alerts {
        let mentions = RULES_TEST.matches(&format!("alertname: {alert}\n")).count();
        assert_eq!(mentions, 2, "{alert} needs one test in which it is silent and one in which it fires");
    }
}

#[test]
fn every_aggregation_in_an_alert_keeps_the_labels_of_its_ring() {
    let lines = RULES.lines().filter(|line| !line.trim().starts_with('#'));
    let lists: Vec<&str> = lines
        .flat_map(|line| [" by (", " on ("].into_iter().flat_map(|word| line.split(word).skip(1)))
        .collect();
    assert!(!lists.is_empty());
    for list in lists {
        assert!(list.starts_with("namespace, job"), "this lacks the namespace or the job: ({list}");
    }
}

#[tokio::test]
async fn every_metric_of_the_registry_is_scraped_and_no_other() {
    let node = FaultyNode::start().await;
    let text = http_get(node.addr, "/metrics").await.body;
    for m in METRICS.iter().filter(|m| m.labels != ["collection"]) {
        assert!(text.contains(&format!("# TYPE {} {}\n", m.name, m.kind.name())), "{} is missing", m.name);
        let is_present = text.lines().any(|l| l.starts_with(m.name));
        assert!(is_present, "{} has no sample", m.name);
    }
    for line in text.lines().filter(|l| !l.starts_with('#')) {
        let name = line.split(['{', ' ']).next().unwrap_or_default();
        assert!(is_known(name), "{name} is not in the registry");
    }
}

#[tokio::test]
async fn old_urls_redirect_and_cross_site_requests_change_nothing() {
    let node = FaultyNode::start().await;
    let moved = http_get(node.addr, "/ring.yaws").await;
    assert_eq!((moved.status, moved.header("location")), (308, "/#ring"));
    let put = r#"{"key":"k","value":{"type":"string","text":"v"}}"#;
    let (host, json) = (("host", "x"), ("content-type", "application/json"));
    for (headers, status) in [
        (vec![host, ("content-type", "text/plain")], 400),
        (vec![host, json, ("origin", "http://evil.example")], 403),
        (vec![host, json, ("origin", "http://x")], 200),
    ] {
        let response = http_post(node.addr, "/ui/api/put", &headers, put).await;
        assert_eq!(response.status, status, "{headers:?}: {response:?}");
    }
    let page = http_get(node.addr, "/").await;
    let policy = page.header("content-security-policy");
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"), "{policy}");
}

#[tokio::test]
async fn scripts_may_post_the_forms_of_scalaris_first_page_and_browsers_may_not() {
    let node = FaultyNode::start().await;
    let post = async |header: Option<(&str, &str)>, body: &str| {
        let mut headers = vec![("host", "x"), ("content-type", "application/x-www-form-urlencoded")];
        headers.extend(header);
        http_post(node.addr, "/index.yaws", &headers, body).await
    };
    for (body, term) in [
        ("type=querykey&key=a+b", "{fail,not_found}"),
        ("type=addkey&key=a+b&value=%3Cv%3E%22", "{ok}"),
        ("type=querykey&key=a+b", "{ok,\"&lt;v&gt;\\\"\"}"),
        ("type=deletekey&key=a+b&timeout=2000", "{ok,3,[ok,ok,ok]}"),
        ("type=deletekey&key=a+b&timeout=2000", "{ok,0,[undef,undef,undef]}"),
        ("type=querykey&key=a+b", "{fail,not_found}"),
    ] {
        let answer = post(None, body).await;
        assert!(
            answer.status == 200 && answer.body.contains(&format!(" ms: {term}</pre>")),
            "{body}: {answer:?}"
        );
    }
    for (headers, body, code) in [
        (Some(("origin", "http://evil.example")), "type=addkey&key=k&value=v", 403),
        (Some(("sec-fetch-site", "cross-site")), "type=addkey&key=k&value=v", 403),
        (Some(("origin", "http://x")), "type=addkey&key=k&value=v", 400),
        (None, "type=addkey&key=k", 400),
    ] {
        let answer = post(headers, body).await;
        assert_eq!(answer.status, code, "{headers:?} {body}: {answer:?}");
    }
    assert!(post(None, "type=querykey&key=k").await.body.contains("{fail,not_found}"));
}
