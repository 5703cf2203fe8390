//! The commands that move keys take their indexes and flags along, or say what they have left.

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests};
use crate::common::rooted::ROOT_TOKEN;
use serde_json::{Value as Json, json};

#[test]
fn indexes_are_restored_and_copied_and_what_is_left_is_named() {
    let folder = Folder::new("moving-indexes");
    let ([from], [to]) = (&folder.rooted_ring(&[]), &folder.rooted_ring(&[]));
    for line in [
        "put k v --collection jobs",
        "index add state age --collection jobs",
        "index add city",
        "collection quota jobs 1MiB",
        "user add shop",
        "backup all",
        "backup one --collection jobs",
    ] {
        folder.root(from, line).ok();
    }
    let says = |node, line: &str, note: &str| {
        let ran = folder.root(node, line);
        assert!(ran.code == Some(0) && ran.err.contains(note), "{line}: {ran:?}");
    };
    let indexed = || {
        let list = folder.root(to, "index list").ok();
        ["first", "second", "state, age\t\tjobs", "city"].map(|word| list.contains(word))
    };
    says(from, "export all.jsonl", "left out the indexes and quotas and users");
    says(to, "import one", r#"kvnode index add "state, age" --collection jobs"#);
    folder.root(to, "restore one --as first").ok();
    says(to, "restore all --collection jobs --as second", "also has 1 user");
    assert_eq!(indexed(), [true, true, false, false]);
    let copy = format!("copy --from {} --to {}", from.endpoint(), to.endpoint());
    let writer = folder.root(to, "user add writer --write '' --monitor").ok();
    let limited = folder.run_as(&writer, to, &format!("{copy} --from-token {ROOT_TOKEN}"));
    assert!(limited.err.contains("left out 2 index definitions"), "{limited:?}");
    // The destination has collections of its own.
    folder.root(to, &copy).fails(8, "--only-users");
    assert_eq!(indexed(), [true; 4]);
    assert_eq!(folder.root(to, "import one").err, "");
}

#[test]
fn consuls_flags_are_imported_exactly_if_their_key_is() {
    let (node, folder) = (launch::node(), Folder::new("moving-flags"));
    let put =
        |path: &str, value| assert_eq!(node.http("PUT", &format!("/v1/kv/{path}"), &[], value).status, 200);
    let flags = || {
        let all: Json = serde_json::from_str(&node.http("GET", "/v1/kv/?recurse", &[], "").body).unwrap();
        json!([all[0]["Flags"], all[1]["Flags"]])
    };
    put("a?flags=7", "old");
    put("b", "old");
    for (save, import) in [
        ("backup all", "import all --collection consul"),
        ("backup one --collection consul", "import one"),
        ("export text", "import text"),
    ] {
        folder.run_as("", &node, save).ok();
        put("a", "new");
        put("b?flags=9", "new");
        folder.run_as("", &node, import).fails(8, "were kept");
        assert_eq!(flags(), json!([0, 9]), "{import}");
        assert!(folder.run_as("", &node, &format!("{import} --overwrite")).ok().starts_with("read 2:"));
        assert_eq!(flags(), json!([7, 0]), "{import}");
    }
}
