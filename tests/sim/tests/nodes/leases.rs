//! Leases and TTLs end neither early nor unboundedly late.
