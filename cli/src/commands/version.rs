//! `version`: the versions of the program and its API, and the commit that it was built from.

use crate::output::{Output, rows};
use serde_json::json;

pub(super) fn run(commit: Option<&str>) -> Output {
    let (version, api) = (env!("CARGO_PKG_VERSION"), "kvnode.v1");
    // A container build that is given no commit sets the variable to the empty string.
    let commit = commit.filter(|commit| !commit.is_empty());
    // Scripts take the version from the second word of the only line.
    let plain = match commit {
        Some(commit) => format!("kvnode {version} ({commit})"),
        None => format!("kvnode {version}"),
    };
    let row = [version, api, commit.unwrap_or("-")].map(str::to_owned).to_vec();
    let json = json!({ "version": version, "api": api, "commit": commit });
    Output::new(plain, json, rows(&["VERSION", "API", "COMMIT"], vec![row]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_follows_the_version_if_it_is_known() {
        let version = env!("CARGO_PKG_VERSION");
        for (given, suffix, commit) in [
            (Some("0123abcd"), " (0123abcd)", json!("0123abcd")),
            (Some(""), "", json!(null)),
            (None, "", json!(null)),
        ] {
            let output = run(given);
            assert_eq!(String::from_utf8_lossy(&output.plain), format!("kvnode {version}{suffix}\n"));
            assert_eq!(output.json, json!({ "version": version, "api": "kvnode.v1", "commit": commit }));
        }
    }
}
