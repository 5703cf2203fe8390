//! Parses one setting, and reports an invalid value with its origin.

use super::{Layers, SETTINGS};
use errors::{Diagnostic, SETTING_INVALID};

/// The upper bound of `--value-bytes-max`. A record that a transaction has locked holds both its current and
/// its pending value, and must fit in one peer message.
pub const VALUE_BYTES_CEILING: usize = 30 << 20;

/// Parses the size limit of a protocol's requests.
pub fn request_bytes_max(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(crate::parse::size(text, None)?).ok();
    bytes
        .filter(|bytes| (1 << 10..=VALUE_BYTES_CEILING).contains(bytes))
        .ok_or_else(|| format!("\"{text}\" is not between 1KiB and {}MiB", VALUE_BYTES_CEILING >> 20))
}

pub(crate) fn checked<T>(
    layers: &Layers,
    name: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<T, Diagnostic> {
    parse(layers.get(name).0).map_err(|cause| invalid(layers, name, cause))
}

pub(crate) fn invalid(layers: &Layers, name: &str, cause: String) -> Diagnostic {
    let (_, origin) = layers.get(name);
    let env = SETTINGS.iter().find(|s| s.name == name).and_then(|s| s.env.first()).unwrap_or(&"");
    let fix =
        format!("set --{name} ({env}) to a valid value; 'kvnode config show --origin' lists all settings");
    Diagnostic::new(SETTING_INVALID, format!("the setting {name} (from {origin}) is not valid"), cause, fix)
}
