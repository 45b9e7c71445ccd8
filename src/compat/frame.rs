//! Old names in [`crate::broker::frame`].

#[deprecated(note = "renamed to `PayloadFormat`")]
pub use crate::broker::frame::PayloadFormat as Format;
