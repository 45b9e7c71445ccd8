//! Authentication, permissions, TLS, and the limits that protect a node from its clients.

mod connection_limits;
mod encrypted_links;
mod floods;
mod forward_auth;
mod guards;
mod hostile_input;
mod open_nodes;
mod registry_limits;
mod rejected_claims;
mod revocations;
mod secrets;
mod tls;
mod tokens;
mod user_templates;
