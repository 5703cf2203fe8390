//! The tests that run in the simulator, and those of the simulator itself.

mod checkers;
mod durable;
mod nodes;
mod seeds;
