//! Defaults that depend on other settings.
//!
//! Invariant: a value that the user gave is never changed, and never refused because of a default.

use super::{Layers, Origin, parse};
use std::time::Duration;

const PING: &str = "ping-interval";
const SUSPECT: &str = "suspect-after";
const DEAD: &str = "dead-after";

/// Adjusts those of the three timeouts that the user has not set, so that `ping-interval` < `suspect-after` <
/// `dead-after`, in the defaults' ratio of 5 : 10 : 18.
pub(super) fn fit_failure_detector(layers: &mut Layers) {
    let read = |name| parse::duration(layers.get(name).0).ok().filter(|time| !time.is_zero());
    // An invalid value is reported when the settings are checked.
    let (Some(ping), Some(mut suspect), Some(dead)) = (read(PING), read(SUSPECT), read(DEAD)) else { return };
    let [has_ping, has_suspect, has_dead] =
        [PING, SUSPECT, DEAD].map(|name| *layers.get(name).1 != Origin::Default);

    // `suspect-after` follows the timeout that it has crossed. If the user has set both others, and that
    // ratio does not fit between them, it takes their mean. For example, `ping-interval` 10s and `dead-after`
    // 15s give 12.5s instead of 20s.
    if !has_suspect && (suspect <= ping || suspect >= dead) {
        let (preferred, source) =
            if suspect <= ping { (ping.saturating_mul(2), PING) } else { (dead / 9 * 5, DEAD) };
        let is_out_of_range = has_ping && has_dead && (preferred <= ping || preferred >= dead);
        suspect = if is_out_of_range { ping / 2 + dead / 2 } else { preferred };
        derive(layers, SUSPECT, suspect, source);
    }
    // One lost ping must not make a node suspect.
    if !has_ping && ping > suspect / 2 {
        derive(layers, PING, suspect / 2, SUSPECT);
    }
    if !has_dead && dead <= suspect {
        derive(layers, DEAD, (suspect / 5).saturating_mul(9), SUSPECT);
    }
}

/// Sets a timeout, and records the setting from which it was derived.
fn derive(layers: &mut Layers, name: &'static str, time: Duration, source: &'static str) {
    let text = match time.as_millis() {
        ..10 => format!("{}us", time.as_micros()),
        ms => format!("{ms}ms"),
    };
    layers.values.insert(name, (text, Origin::Derived(source)));
}
