//! The command line, as people and scripts use it.

mod backends;
mod check;
mod clients;
mod config;
mod context;
mod cursors;
mod file_encodings;
mod hangup;
mod pipelines;
mod policy;
mod proxy_variables;
mod reverse_proxy;
mod top;
mod usage;
mod user;
