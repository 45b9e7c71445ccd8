//! The JSON bodies that the routes of `http` and the commands of `cli` share. Bodies that no command uses are defined
//! beside their routes. There is no I/O here.
//!
//! A node refuses a request with a field that it doesn't know, so requests leave out what isn't set. A command may talk to
//! a node of another release, so responses are tolerant: unknown fields are ignored, unknown variants are kept as text
//! ([`Open`]), and a field that the previous release doesn't send is optional.
//!
//! Some bodies are generic over their list items (`T`) or topic names (`Name`). Nodes use the default types. A CLI
//! command instead reads items as plain JSON, to print them unchanged, and sends names as the user typed them, for the
//! node to validate.
//!
//! The comments on types with a schema, and on their fields, are published in the OpenAPI document.

pub(crate) mod admin;
pub(crate) mod cluster;
pub(crate) mod feed;
mod json;
pub(crate) mod messages;
pub(crate) mod policies;
pub(crate) mod presence;
pub(crate) mod revocations;
pub(crate) mod settings;
pub(crate) mod streams;
pub(crate) mod topics;
pub(crate) mod users;

pub(crate) use self::json::{Object, Open, if_readable};
