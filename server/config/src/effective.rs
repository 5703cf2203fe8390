//! The effective settings with their origins, for display.

use super::{Layers, SETTINGS, Setting};

/// A setting's effective value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveSetting {
    /// The setting's name.
    pub name: &'static str,
    /// Its value, as text.
    pub value: String,
    /// Where the value came from.
    pub origin: String,
    /// The `--help` text.
    pub help: &'static str,
}

/// Lists every setting, for the dashboard.
pub(crate) fn effective_settings(layers: &Layers) -> Vec<EffectiveSetting> {
    let one = |s: &Setting| {
        let (value, origin) = layers.get_for_display(s.name);
        EffectiveSetting { name: s.name, value: value.to_owned(), origin: origin.to_string(), help: s.help }
    };
    SETTINGS.iter().map(one).collect()
}
