//! Simulates a few replicas of one group, with crashes and with reordered, duplicated and lost messages.

mod cases;
mod world;
