//! Decides which writes are padded to a full-size packet, in order to detect a path that has started to drop
//! such packets (an MTU black hole).
//!
//! A link that carries clients' calls is tested every second. On an idle link, that would cost as much as all
//! other traffic, so padding is also limited to a share of the writes.

use core::time::Duration;
use tokio::time::Instant;

/// The least time between a full-size packet and a padded write.
const INTERVAL: Duration = Duration::from_secs(1);
/// At most one in this many writes is padded. An idle link to a neighbour carries about eight writes a
/// second.
const WRITES_MIN: u32 = 128;

/// What a connection has written since its last full-size packet.
#[derive(Debug)]
pub(super) struct Padding {
    /// The payload of a full-size packet.
    packet_bytes: usize,
    packet_at: Instant,
    writes: u32,
}

impl Padding {
    /// For a connection whose handshake has just carried a full-size packet.
    pub(super) fn new(packet_bytes: usize, now: Instant) -> Padding {
        Padding { packet_bytes, packet_at: now, writes: 0 }
    }

    /// Counts a write, and returns the size to pad it to, if any.
    #[inline]
    pub(super) fn on_write(&mut self, now: Instant, bytes: usize) -> Option<usize> {
        self.writes = self.writes.saturating_add(1);
        let is_full = bytes >= self.packet_bytes;
        let is_due = !is_full && self.writes >= WRITES_MIN && now - self.packet_at >= INTERVAL;
        if is_full || is_due {
            (self.packet_at, self.writes) = (now, 0);
        }
        is_due.then_some(self.packet_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of the writes in a minute are padded.
    fn padded(pause_ms: u64, bytes: usize) -> usize {
        let began = Instant::now();
        let mut padding = Padding::new(1448, began);
        let times = (1..=60_000 / pause_ms).map(|n| began + Duration::from_millis(n * pause_ms));
        times.filter_map(|now| padding.on_write(now, bytes)).count()
    }

    #[test]
    fn a_busy_link_gets_a_full_packet_each_second_and_an_idle_one_every_sixteen_seconds() {
        assert_eq!([padded(5, 40), padded(125, 40), padded(10_000, 40), padded(250, 2000)], [60, 3, 0, 0]);
    }
}
