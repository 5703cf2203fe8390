//! Keeps the values of flags such as `--secret` out of the process list, which every user of the machine can
//! read.
//!
//! The program replaces itself with a copy that has placeholders for those values, and finds them in an
//! environment variable, which only the process's own user can read. Simply overwriting the arguments would
//! lose the values for `--local` and `healthcheck`, which read the settings of a running node from its
//! process.
//!
//! Invariant: [`restored`] returns exactly the arguments that the program was started with, so a flag keeps
//! its precedence.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The variable with the values, as a JSON array. The agent's script checks inherit no variable with this
/// prefix.
pub(super) const VARIABLE: &str = "KVNODE_HIDDEN_ARGS";
const SECRET_FLAGS: [&str; 5] = ["--secret", "--root-token", "--erlang-cookie", "--token", "--from-token"];
const PLACEHOLDER: &str = "(hidden)";

/// The arguments, with each value of a secret flag replaced by what `replace` returns for it.
fn replace_values(args: &[OsString], mut replace: impl FnMut(&str) -> String) -> Vec<OsString> {
    let (mut replaced, mut is_value) = (args.to_vec(), false);
    for arg in replaced.iter_mut().skip(1).take_while(|arg| *arg != "--") {
        let follows_flag = std::mem::take(&mut is_value);
        let Some(text) = arg.to_str() else { continue };
        match text.split_once('=') {
            _ if follows_flag => *arg = replace(text).into(),
            Some((flag, value)) if SECRET_FLAGS.contains(&flag) => {
                *arg = format!("{flag}={}", replace(value)).into();
            }
            Some(_) | None => is_value = SECRET_FLAGS.contains(&text),
        }
    }
    replaced
}

/// The arguments to show and the value of [`VARIABLE`], unless they show no secret.
fn hidden(args: &[OsString]) -> Option<(Vec<OsString>, String)> {
    let mut values = Vec::new();
    let shown = replace_values(args, |value| {
        values.push(value.to_owned());
        PLACEHOLDER.to_owned()
    });
    (shown != args).then(|| (shown, serde_json::Value::from(values).to_string()))
}

/// The original arguments of a process that shows these, and has this value of [`VARIABLE`].
pub(super) fn restored(shown: &[OsString], variable: Option<&str>) -> Vec<OsString> {
    let values: Vec<String> = variable.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let mut values = values.into_iter();
    replace_values(shown, |value| values.next().unwrap_or_else(|| value.to_owned()))
}

/// This process's arguments. If they show a secret, the process first starts over with the same id.
pub(super) fn of_this_process() -> Vec<OsString> {
    let args: Vec<OsString> = std::env::args_os().collect();
    let Some((shown, values)) = hidden(&args) else {
        return restored(&args, std::env::var(VARIABLE).ok().as_deref());
    };
    // This avoids `platform::this_program`, which is `/proc/self/exe`: `ps` and `killall` would then know the
    // process as `exe`.
    if let (Ok(program), Some((name, rest))) = (std::env::current_exe(), shown.split_first()) {
        // `exec` returns only if the program's file has just been removed. The process then goes on with the
        // secret visible.
        let _ = Command::new(program).arg0(name).args(rest).env(VARIABLE, values).exec();
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn secrets_are_hidden_once_and_restored_exactly() {
        for (line, expected) in [
            ("kvnode --secret a=b --root-token=c=\"d", "kvnode --secret (hidden) --root-token=(hidden)"),
            ("kvnode --token (hidden) get --token b k", "kvnode --token (hidden) get --token (hidden) k"),
            ("kvnode lock --token= l -- app --token b", "kvnode lock --token=(hidden) l -- app --token b"),
        ] {
            let (shown, variable) = hidden(&words(line)).unwrap();
            assert_eq!((&shown, hidden(&shown)), (&words(expected), None));
            assert_eq!(restored(&shown, Some(&variable)), words(line));
        }
        assert_eq!(hidden(&words("kvnode get --token-file f --token")), None);
    }

    #[test]
    fn every_setting_with_a_secret_is_hidden() {
        for setting in config::SETTINGS.iter().filter(|setting| setting.value_name == Some("SECRET")) {
            assert!(SECRET_FLAGS.contains(&format!("--{}", setting.name).as_str()), "{}", setting.name);
        }
    }
}
