//! Chord on a simulated network.

mod faults;
mod net;
mod scale;
