//! The bytes that a block device has written.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{major, minor};

/// The place of the written sectors in a device's `stat` file, and their size on every device. See the kernel's
/// Documentation/block/stat.rst.
const WRITTEN_SECTORS_FIELD: usize = 6;
const SECTOR_BYTES: u64 = 512;

/// What all processes have written to the device of a directory, including metadata and the journal. `None` if its file
/// system has no device of its own.
pub(crate) fn written_bytes(dir: &Path) -> Option<u64> {
    let device = fs::metadata(dir).ok()?.dev();
    let stat = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    Some(stat.split_ascii_whitespace().nth(WRITTEN_SECTORS_FIELD)?.parse::<u64>().ok()? * SECTOR_BYTES)
}
