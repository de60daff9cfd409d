//! Storage clusters of real processes: failures, repair and cold tiers.

mod coldtier;
mod data_survives;
mod dev;
mod failover;
mod hosts;
mod killed_again;
mod lab;
mod lifecycle;
mod network;
mod rdma;
mod rebuild;
mod streaming;
mod tiering;
