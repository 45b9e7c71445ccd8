//! An imitated volume: ext4 on a loop device, whose backing file is [served slowly](super::fuse). It needs root.
//!
//! The kernel's own throttling for cgroups can't add latency, and has separate limits for reads and writes.
//!
//! Each volume is served by a child process, which unmounts it when its standard input closes. No mount is therefore left
//! behind if the benchmark is interrupted or killed.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use std::{env, thread};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise, syncfs};
use rustix::process::geteuid;

use super::fuse;
use super::limits::{Disk, RequestQueue};
use crate::meter::disk;

/// The hidden mode of this program that calls [`serve`].
pub(crate) const SERVE_VOLUME: &str = "serve-volume";

/// The image is a sparse file, so only written blocks take space.
const SIZE_BYTES: u64 = 10 << 30;

/// Linux's usual read-ahead of 128 KiB.
const READ_AHEAD_SECTORS: &str = "256";

/// A mounted volume, which is unmounted when dropped.
#[derive(Debug)]
pub(crate) struct Volume {
    dir: PathBuf,
    server: Child,
    /// The device's count of written bytes when it was mounted. A loop device keeps its count from earlier uses.
    written_bytes_at_mount: u64,
}

impl Volume {
    /// Creates `dir`, and mounts an empty, throttled volume there.
    pub(crate) fn mount(disk: Disk, dir: &Path) -> Result<Self> {
        ensure!(geteuid().is_root(), "--disk {} needs root", disk.name());
        let mut command = Command::new(env::current_exe()?);
        command.args([SERVE_VOLUME, disk.name()]).arg(dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        // In a process group of its own, the server survives Ctrl-C and can clean up.
        let server = command.process_group(0).spawn()?;
        let mut volume = Self { dir: dir.to_owned(), server, written_bytes_at_mount: 0 };

        let mut output = volume.server.stdout.take().expect("the output is piped");
        output.read_exact(&mut [0]).ok().context("can't mount a volume")?;
        volume.written_bytes_at_mount = volume.written_bytes()?;
        Ok(volume)
    }

    pub(crate) fn set_throttled(&self, is_throttled: bool) -> Result<()> {
        let mut input = self.server.stdin.as_ref().expect("the input is piped");
        input.write_all(&[is_throttled.into()]).context("the server of a volume has exited")
    }

    /// The bytes written since the mount, including the file system's metadata and journal.
    pub(crate) fn written_bytes(&self) -> Result<u64> {
        let total = disk::written_bytes(&self.dir).context("a loop device has no statistics")?;
        Ok(total - self.written_bytes_at_mount)
    }

    /// Flushes the files and removes them from the page cache, as on a machine with less memory than data.
    pub(crate) fn drop_cache(&self) -> Result<()> {
        syncfs(File::open(&self.dir)?)?;
        Ok(evict(&self.dir)?)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // `wait` first closes the server's standard input, which makes it unmount the volume and exit.
        let _ = self.server.wait();
    }
}

/// Mounts a volume, prints a line, and serves the volume until standard input closes. Each byte of input turns the throttling
/// off (0) or on (1).
pub(crate) fn serve(disk: Disk, dir: &Path) -> Result<()> {
    let mut queue = RequestQueue::new(disk.limits().context("the local disk is not imitated")?, Instant::now());
    let image = create_image(&dir.with_extension("image"))?;
    let slow_file = dir.with_extension("fuse");
    let (_fuse_mount, device) = Mount::fuse(&slow_file)?;

    let throttle = Arc::new(AtomicBool::new(true));
    let is_throttled = Arc::clone(&throttle);
    let completion_time = move |bytes| {
        let now = Instant::now();
        if is_throttled.load(Ordering::Relaxed) { queue.push(bytes, now) } else { now }
    };
    thread::spawn(move || fuse::serve(device, &image, completion_time));

    let _ext4_mount = Mount::ext4(&slow_file, dir)?;
    writeln!(io::stdout())?;

    for byte in io::stdin().lock().bytes() {
        throttle.store(byte? != 0, Ordering::Relaxed);
    }
    throttle.store(false, Ordering::Relaxed);
    Ok(())
}

/// A mount point, which is unmounted when dropped.
struct Mount<'a>(&'a Path);

impl<'a> Mount<'a> {
    /// Mounts a FUSE file system at `file`. Returns the mount, and the device on which the kernel's requests arrive.
    fn fuse(file: &'a Path) -> Result<(Self, File)> {
        File::create(file)?;
        let device = File::options().read(true).write(true).open("/dev/fuse").context("can't open /dev/fuse")?;

        // `mount` gets the device as its standard input. The mode makes the root a regular file.
        let options = "--options=fd=0,rootmode=100000,user_id=0,group_id=0";
        let arguments = ["--internal-only", "--no-mtab", "--types=fuse", options, "repl-bench"];
        run(Command::new("mount").args(arguments).arg(file).stdin(device.try_clone()?))?;
        Ok((Self(file), device))
    }

    fn ext4(image: &Path, dir: &'a Path) -> Result<Self> {
        fs::create_dir(dir)?;
        let device = run(Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(image))?;
        let mounted = run(Command::new("mount").args(["--types=ext4", &device]).arg(dir)).map(|_| Self(dir));
        // The kernel defers detaching a mounted device until it is unmounted, so no later cleanup is needed.
        run(Command::new("losetup").args(["--detach", &device]))?;

        let mount = mounted?;
        run(Command::new("blockdev").args(["--setra", READ_AHEAD_SECTORS, &device]))?;
        Ok(mount)
    }
}

impl Drop for Mount<'_> {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg("--lazy").arg(self.0));
    }
}

/// Returns an unlinked file with an empty file system.
fn create_image(path: &Path) -> Result<File> {
    let image = File::create_new(path)?;
    image.set_len(SIZE_BYTES)?;
    // By default, the kernel would write the inode tables during the measurement.
    run(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_itable_init=0,lazy_journal_init=1"]).arg(path))?;
    fs::remove_file(path)?;
    Ok(image)
}

fn evict(path: &Path) -> io::Result<()> {
    let evicted = if path.is_dir() {
        fs::read_dir(path).and_then(|mut entries| entries.try_for_each(|entry| evict(&entry?.path())))
    } else if path.is_file() {
        File::open(path).and_then(|file| Ok(fadvise(file, 0, None, Advice::DontNeed)?))
    } else {
        Ok(())
    };
    match evicted {
        // The running node may have deleted the file meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        evicted => evicted,
    }
}

/// Returns the output of a command that must succeed.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("can't start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
