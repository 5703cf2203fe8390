//! A durable node serves only the ring that it was meant for.
