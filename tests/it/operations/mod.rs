//! Running the broker in production: deployment, monitoring and endurance.

mod blocked_log;
mod containers;
mod deploy;
mod embedding;
mod health;
mod ip_families;
mod metrics;
mod rejected_files;
mod service_manager;
mod soak;
mod traces;
