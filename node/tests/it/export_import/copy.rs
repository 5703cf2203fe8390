//! `kvnode copy`, repeated after the source has deleted keys.

use super::HOUR;
use super::site::{Site, numbers};
use client::{Condition, Edit, Operation, Ttl, Value};

const KEY_SPACES: [Option<&str>; 3] = [None, Some("c"), Some("emptied")];

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_the_source_has_deleted_are_reported_or_deleted() {
    let (source, target) = (Site::new().await, Site::new().await);
    let copy = format!("copy --from {} --to {}", source.node.endpoint(), target.node.endpoint());
    for space in KEY_SPACES {
        source.change(space, 1, &["a revoked", "kept", "revoked"], &[]).await;
    }
    assert_eq!(source.json(&copy, 0)["extra"], 0);
    for space in KEY_SPACES {
        source.change(space, 1, &[], &["a revoked", "revoked"]).await;
    }
    source.kv.delete_collection("emptied").await.unwrap();

    source.expect(
        &format!("{copy} --overwrite"),
        8,
        r#"7 keys that the source does not (first: "a revoked")"#,
    );
    assert_eq!(target.state(Some("c")).await.len(), 3);
    let done = source.json(&format!("{copy} --delete"), 0);
    assert!(done["deleted"] == 7 && done["extra"] == 0, "{done}");
    for (space, left) in KEY_SPACES.into_iter().zip([&[("kept", 1)][..], &[("kept", 1)], &[]]) {
        assert_eq!(target.state(space).await, numbers(left));
    }
    source.expect(&copy, 0, "skipped 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_without_keys_deletes_nothing() {
    let (source, target) = (Site::new().await, Site::new().await);
    target.change(None, 1, &["last copy"], &[]).await;
    let copy =
        format!("copy --from {} --to {} --delete --yes", source.node.endpoint(), target.node.endpoint());
    source.expect(&copy, 2, "the source has no key at all");
    assert_eq!(target.state(None).await, numbers(&[("last copy", 1)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_of_the_destination_is_not_deleted_but_a_key_with_a_ttl_or_a_copied_lease_is() {
    let (source, target) = (Site::new().await, Site::new().await);
    let copy = format!("copy --from {} --to {} --delete", source.node.endpoint(), target.node.endpoint());
    let hold = async |site: &Site, key: &str| {
        let jobs = site.kv.collection("jobs");
        let lease = jobs.grant(HOUR).await.unwrap();
        jobs.edit(Edit::new().put_with(key, &Value::int(1), lease)).await.unwrap();
    };
    source.change(None, 1, &["kept"], &[]).await;
    source.expect("put grant v --ttl 1h --collection jobs", 0, "");
    hold(&source, "released").await;
    source.expect(&copy, 0, "copied 3");
    source.change(Some("jobs"), 1, &[], &["grant", "released"]).await;
    hold(&target, "lock").await;

    let done = source.json(&copy, 8);
    assert!(done["deleted"] == 2 && done["extra"] == 1, "{done}");
    assert_eq!(target.state(Some("jobs")).await, numbers(&[("lock", 1)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_with_and_without_a_ttl_share_the_batches_of_a_copy_and_an_import() {
    let (source, copied, imported) = (Site::new().await, Site::new().await, Site::new().await);
    let put = |n: i64| match n % 2 {
        0 => Operation::put_for(&n.to_string(), &Value::int(n), Condition::Always, HOUR),
        _ => Operation::put(&n.to_string(), &Value::int(n), Condition::Always),
    };
    source.kv.batch(&(0..40).map(put).collect::<Vec<_>>()).await.unwrap();
    let copy = format!("copy --from {} --to {}", source.node.endpoint(), copied.node.endpoint());
    source.expect(&copy, 0, "copied 40");
    let file = imported.folder.path("keys.jsonl");
    source.expect(&format!("export {}", file.display()), 0, "exported 40");
    imported.expect(&format!("import {}", file.display()), 0, "");
    for site in [&copied, &imported] {
        for n in 0..40 {
            let found = site.kv.keys(None).describe(&n.to_string()).await.unwrap().unwrap();
            let expires = matches!(found.ttl, Ttl::Remaining(left) if left > HOUR / 2);
            assert_eq!((found.value, expires), (Value::int(n), n % 2 == 0));
        }
    }

    source.expect(&copy, 0, "skipped 40");
    copied.change(None, -1, &["2"], &[]).await;
    assert_ne!(source.run(&copy).code, 0);
    assert_eq!(copied.state(None).await["2"], Value::int(-1), "another client's value is kept");
}
