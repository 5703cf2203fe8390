//! What scripts and older command lines rely on, as far as a test needs no earlier release for it.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::{Folder, on_terminal, run};
use crate::common::launch;
use harness::process::Node;

fn piped(folder: &Folder, node: &Node, line: &str) -> String {
    let (code, text) = run(folder.kvnode().args(line.split(' ')).env("KVNODE_ENDPOINT", node.endpoint()));
    assert_eq!(code, Some(0), "{line}: {text}");
    text
}

#[test]
fn a_pipe_gets_exact_sizes_and_positions() {
    let (folder, node) = (Folder::new("pipes"), launch::node_with(&["--max-memory", "1GiB"]));
    let piped = |line: &str| piped(&folder, &node, line);
    // As awk numbers the fields of the first row.
    let field = |line: &str, number: usize| {
        piped(line).lines().nth(1).unwrap().split_whitespace().nth(number - 1).unwrap().to_owned()
    };
    piped("put k v");
    assert!(piped("collection quota c 1MiB").contains(" 1048576 bytes"));
    assert!(piped("status").contains(" of 1073741824 bytes of memory"));
    let saved = piped("backup all");
    assert!(saved.contains(&format!(" {} bytes\n", folder.path("all").metadata().unwrap().len())), "{saved}");
    for (line, number) in
        [("members", 7), ("members", 15), ("ls -o table", 5), ("ls k -o table", 3), ("collection list", 6)]
    {
        assert!(field(line, number).parse::<u64>().is_ok(), "field {number} of {}", piped(line));
    }
    for (line, number) in [("members", 11), ("ring", 3), ("locate k", 2)] {
        assert_eq!(field(line, number).len(), 32, "field {number} of {}", piped(line));
    }
}

#[test]
#[ignore = "needs script"]
fn a_terminal_gets_rounded_sizes_and_partitions() {
    let node = launch::node_with(&["--max-memory", "1GiB"]);
    for (line, part) in [
        ("status", " of 1GiB "),
        ("members", "PARTITIONS  KIND"),
        ("ring", "PARTITIONS  SHARE"),
        ("ring -o table", "FIRST  LAST"),
        ("locate k", "PARTITION"),
    ] {
        let (_, screen) = on_terminal(&format!("{line} --endpoint {}", node.ip()), "");
        assert!(screen.contains(part), "{screen}");
        assert!(line != "members" || screen.lines().all(|row| row.len() <= 100), "{screen}");
    }
}
