//! Slows an agent's own requests down while the ring answers slowly.
//!
//! All agents return to an empty ring at the same time. If each sent its next request at once, a thousand requests would queue at
//! the registry's leader. Heartbeats would wait behind them until the hosts counted as dead, which undoes what they have written.
//!
//! An agent therefore rests after a slow response. For example, a thousand agents that wait 0.5 s for each response rest for 2.7 s,
//! and together send about 300 requests a second. A ring that serves fewer answers more slowly, which lengthens the rests.
//! An agent cannot tell a crowd from a ring that is always slow, so it writes back more slowly to such a ring too.

use core::time::Duration;

/// A response that takes longer than this has probably waited behind the requests of other agents.
const PROMPT_LATENCY: Duration = Duration::from_millis(200);
/// The rest is this multiple of the further time.
const REST_FACTOR: u32 = 9;
const REST_MAX: Duration = Duration::from_secs(8);

/// The pause after a request that has taken `latency`.
pub(crate) fn rest_after(latency: Duration) -> Duration {
    (latency.saturating_sub(PROMPT_LATENCY) * REST_FACTOR).min(REST_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prompt_ring_causes_no_rest() {
        assert_eq!(rest_after(Duration::from_millis(150)), Duration::ZERO);
    }

    #[test]
    fn a_thousand_agents_slow_down_before_their_heartbeats_are_hedged() {
        let latency = Duration::from_millis(900);
        let per_second = 1000.0 / (latency + rest_after(latency)).as_secs_f64();
        assert!(per_second < 150.0, "{per_second}");
    }
}
