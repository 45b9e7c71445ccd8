//! Old names in [`crate::tls`].

use crate::tls::{MutualTls, MutualTlsFiles, is_tls_error};

#[deprecated(note = "renamed to `is_tls_error`")]
#[must_use]
pub fn is_of_tls(error: &std::io::Error) -> bool {
    is_tls_error(error)
}

#[deprecated(note = "renamed to `MutualTls`")]
pub type Mutual = MutualTls;

#[deprecated(note = "renamed to `MutualTlsFiles`")]
pub type MutualFiles = MutualTlsFiles;
