//! The load: publishing connections, subscribed streams, and their messages.

pub(crate) mod attackers;
pub(crate) mod audience;
pub(crate) mod crowd;
pub(crate) mod flood;
pub(crate) mod message;
pub(crate) mod pace;
pub(crate) mod publishers;
pub(crate) mod requests;
pub(crate) mod sequence;
pub(crate) mod subscribers;
mod text;
pub(crate) mod threads;
pub(crate) mod window;
