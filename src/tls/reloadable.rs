//! Values that are reloaded when their files change.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use sha2::{Digest, Sha256};
use tracing::{info, warn};

use super::TlsError;
use super::pem::Pem;
use crate::text::Input;

/// Makes the value from the content of the files.
type Build<T, const N: usize> = Box<dyn Fn(&[Pem; N]) -> Result<T, TlsError> + Send + Sync>;

/// A value that is made from files, and replaced when they change.
pub(super) struct Reloadable<T, const N: usize> {
    inputs: [Input; N],
    build: Build<T, N>,
    current: RwLock<Arc<T>>,
    last_read: Mutex<LastRead>,
}

struct LastRead {
    /// The digest of the files, or `None` if they could not be read.
    digest: Option<[u8; 32]>,
    is_in_use: bool,
}

impl<T, const N: usize> Reloadable<T, N> {
    /// Reads the inputs, and builds the initial value from them. Does blocking I/O.
    pub(super) fn new(inputs: [Input; N], build: Build<T, N>) -> Result<Self, TlsError> {
        let files = read(&inputs)?;
        let current = RwLock::new(Arc::new(build(&files)?));
        let last_read = Mutex::new(LastRead { digest: Some(digest(&files)), is_in_use: true });
        Ok(Self { inputs, build, current, last_read })
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read())
    }

    /// Reads the files again. Rejected files are tried each time, since a certificate may not have been valid yet. Does
    /// blocking I/O.
    ///
    /// # Errors
    /// The files can't be used, so the old value stays. That is logged once for each change of the files.
    pub(super) fn reload(&self) -> Result<(), TlsError> {
        let files = read(&self.inputs);
        let digest = files.as_ref().ok().map(digest);
        let mut last_read = self.last_read.lock();
        let has_changed = last_read.digest != digest;
        if !has_changed && last_read.is_in_use {
            return Ok(());
        }

        let built = files.and_then(|files| (self.build)(&files));
        *last_read = LastRead { digest, is_in_use: built.is_ok() };

        let certificate = self.inputs.first().map(ToString::to_string).unwrap_or_default();
        match built {
            Ok(value) => {
                *self.current.write() = Arc::new(value);
                info!("reloaded the certificate in {certificate}");
                Ok(())
            }
            Err(error) => {
                if has_changed {
                    warn!(error = &error as &dyn Error, "can't reload {certificate}, keeping the old certificate");
                }

                // A drained pipe has no new content to reject, and the next start gets a new pipe.
                if self.inputs.iter().any(Input::is_pipe) { Ok(()) } else { Err(error) }
            }
        }
    }
}

impl<T, const N: usize> fmt::Debug for Reloadable<T, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloadable").field(&self.inputs).finish()
    }
}

fn read<const N: usize>(inputs: &[Input; N]) -> Result<[Pem; N], TlsError> {
    let files: Vec<Pem> = inputs.iter().map(Pem::read).collect::<Result<_, _>>()?;
    Ok(files.try_into().unwrap_or_else(|_| unreachable!("as many as there are inputs")))
}

fn digest<const N: usize>(files: &[Pem; N]) -> [u8; 32] {
    let mut digest = Sha256::new();
    for file in files {
        digest.update(Sha256::digest(&file.text));
    }
    digest.finalize().into()
}
