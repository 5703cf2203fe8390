//! A process serves only the ring that it was meant for.
