//! Runs the commands in `docs/guide/security.md`.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::loopback::address;
use std::path::Path;
use std::process::{Command, Stdio};

/// The command block after `sentence`, rewritten to use addresses private to this test run.
fn commands(page: &str, sentence: &str) -> String {
    let (_, rest) = page.split_once(sentence).unwrap();
    let block = rest.lines().skip_while(|l| l.is_empty()).map_while(|l| l.strip_prefix("    "));
    let text = block.collect::<Vec<_>>().join("\n");
    (1..=3).fold(text, |text, n| text.replace(&format!("127.0.0.{n}"), &address(139 + n).to_string()))
}

#[test]
fn five_lines_make_a_ring_with_everything_encrypted() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/security.md")).unwrap();
    let typed = commands(&page, "A ring of three with everything encrypted, on one machine:");
    assert_eq!(typed.lines().count(), 5, "{typed}");
    let folder = std::env::temp_dir().join(format!("kvnode-manual-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    // The last documented command prints the status, but the ring needs a moment to form.
    let script = format!(
        "trap 'jobs -p >pids; kill $(cat pids); wait' EXIT; trap exit TERM\n{typed}\n\
         until kvnode status | grep '^3 nodes'; do sleep 0.2; done\n\
         curl -s http://$LISTEN_ADDRESS:8000/ | grep -o KV-TLS-007"
    );
    let programs = Path::new(env!("CARGO_BIN_EXE_kvnode")).parent().unwrap().display().to_string();
    let first = address(140).to_string();
    let mut shell = Command::new("timeout");
    shell.args(["60", "sh", "-c", &script]).current_dir(&folder).env_clear().stdin(Stdio::null());
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let out = shell.env("PATH", path).env("LISTEN_ADDRESS", &first).env("KVNODE_ENDPOINT", &first).output();
    std::fs::remove_dir_all(&folder).unwrap();
    let out = out.unwrap();
    let (printed, log) = (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    assert!(printed.contains("3 nodes") && printed.contains("KV-TLS-007"), "{typed}\n{printed}\n{log}");
}
