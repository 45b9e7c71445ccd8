//! Topics, publishes and streams, and the features that build on them.

mod declared_policies;
mod live_streams;
mod load_balancing;
mod mercure;
mod presence;
mod publish;
mod raw_streams;
mod resume;
mod topic_policies;
mod topics;
mod webhook;
