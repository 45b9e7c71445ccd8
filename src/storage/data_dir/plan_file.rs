//! Access to `plan.json`, which lists the initial members of a cluster that is being bootstrapped.

use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use super::{DataDirError, io_error, remove_durably};
use crate::storage::durable::write_atomically;

/// The file with the bootstrap plan that a node accepted before its cluster formed. The handle is cheap to clone. The
/// lock of the [`DataDir`](super::DataDir) protects the file.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapPlanFile(pub(super) PathBuf);

impl BootstrapPlanFile {
    /// Reads the encoded plan. Returns `None` if no plan is saved.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub(crate) fn read(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        match fs::read(&self.0) {
            Ok(plan) => Ok(Some(plan)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error("cannot read", &self.0)(error)),
        }
    }

    /// Saves or replaces the plan, durably.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub(crate) fn write(&self, plan: &[u8]) -> Result<(), DataDirError> {
        write_atomically(&self.0, |out| out.write_all(plan)).map_err(io_error("cannot write", &self.0))
    }

    /// Removes the plan, durably, if there is one.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub(crate) fn remove(&self) -> Result<(), DataDirError> {
        remove_durably(&self.0)
    }

    /// The error for a plan that can't be decoded.
    pub(crate) fn damaged(&self, what: String) -> DataDirError {
        DataDirError::Damaged { file: self.0.clone(), what }
    }
}
