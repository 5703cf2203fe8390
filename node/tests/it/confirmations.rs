//! Destructive commands that have no tests of their own on a terminal.

use crate::common::folder::{Folder, on_terminal, run};
use crate::common::launch::{self, kvnode};

#[test]
#[ignore = "needs script"]
fn commands_that_discard_tokens_or_history_name_them_and_ask_on_a_terminal() {
    let (node, folder) = (launch::node(), Folder::new("confirmations"));
    let file = folder.path("users.toml").display().to_string();
    assert_eq!(run(kvnode().args(["user", "--users", &file, "add", "shop", "--read", "a/"])).0, Some(0));
    for (command, target) in [
        (format!("raise-revision jobs --above 100 --endpoint {}", node.ip()), "collection \"jobs\""),
        (format!("user --users '{file}' token shop --only"), "user shop"),
        (format!("user --users '{file}' remove shop"), "user shop"),
    ] {
        let (code, text) = on_terminal(&command, "no\n");
        assert!(code == Some(2) && text.contains(target) && text.contains("Type 'yes'"), "{text}");
        assert_eq!(on_terminal(&format!("{command} --yes"), "").0, Some(0), "{command}");
    }
}
