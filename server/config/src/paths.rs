//! Refuses a path that starts with `~`, which only a shell expands.
//!
//! Taken literally, it would name another directory in each working directory. Expanding it would be no
//! safer, because the home directory changes with `sudo` or a service manager, and the node would then start
//! without its data.

use crate::validation::invalid;
use crate::{Layers, SETTINGS, Setting};
use errors::{Diagnostic, SETTING_INVALID, abbreviate};
use std::path::Path;

impl Setting {
    /// Whether its value may be the path of a file or a directory.
    pub fn is_path(&self) -> bool {
        matches!(self.value_name, Some("FILE" | "DIR" | "DESTINATION"))
    }
}

/// Fails for `~`, `~/PATH` and `~USER/PATH`. `origin` says where the path is from.
pub fn check_path(path: &Path, origin: &str) -> Result<(), Diagnostic> {
    let text = path.to_string_lossy();
    if text != "~" && !(text.starts_with('~') && text.contains('/')) {
        return Ok(());
    }
    Err(Diagnostic::new(
        SETTING_INVALID,
        format!("the path in {origin} is not valid"),
        format!(
            "\"{}\" starts with ~, and no shell has replaced that with the home directory",
            abbreviate(&text)
        ),
        "write the full path; if a directory is really named ~, start the path with ./~",
    ))
}

pub(crate) fn check_settings(layers: &Layers) -> Result<(), Diagnostic> {
    SETTINGS.iter().filter(|setting| setting.is_path()).try_for_each(|Setting { name, .. }| {
        check_path(Path::new(layers.get(name).0), name)
            .map_err(|refusal| Diagnostic { fix: refusal.fix, ..invalid(layers, name, refusal.cause) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    #[test]
    fn no_setting_takes_a_path_that_starts_with_a_tilde() {
        let paths =
            Vec::from_iter(SETTINGS.iter().filter(|setting| setting.is_path()).map(|setting| setting.name));
        assert!(
            ["data-dir", "backup-to", "standby-of", "users", "audit-log"]
                .iter()
                .all(|name| paths.contains(name))
        );
        for name in paths {
            for path in ["~", "~/kv", "~ann/kv", " \"~/kv\" "] {
                let refused = Settings::from_flags(&[(name, path)]).expect_err(name);
                assert!(
                    refused.message.contains(name) && refused.cause.contains("starts with ~"),
                    "{refused}"
                );
            }
        }
        for path in ["./~/kv", "/srv/~/kv", "~kv", "kv~"] {
            assert!(Settings::from_flags(&[("data-dir", path)]).is_ok(), "{path}");
        }
    }
}
