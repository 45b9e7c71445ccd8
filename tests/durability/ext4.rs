//! A small test disk that can be filled, and whose power can be cut.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// How long the kernel may take to release the loop device of an unmounted disk.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// An ext4 file system in a file. Needs root and loop devices.
pub(crate) struct Ext4 {
    image: PathBuf,
    mounted_at: PathBuf,
    /// Dropped last.
    _dir: TempDir,
}

impl Ext4 {
    pub(crate) fn new(bytes: u64) -> Self {
        let dir = TempDir::new().expect("a directory");
        let disk = Self { image: dir.path().join("image"), mounted_at: dir.path().join("mounted"), _dir: dir };
        File::create(&disk.image).and_then(|file| file.set_len(bytes)).expect("a sparse file");
        let made = run("mkfs.ext4", &["-q", "-F", text(&disk.image)])
            .and_then(|_| disk.mount())
            .and_then(|()| run("perl", &["-e", "1"]));
        made.expect("a test disk needs root, loop devices, mkfs.ext4 and Perl");
        disk
    }

    pub(crate) fn path(&self) -> &Path {
        &self.mounted_at
    }

    /// Uses up the free space.
    pub(crate) fn fill(&self) {
        self.fill_leaving(0);
    }

    /// Uses up the free space except for `bytes`.
    pub(crate) fn fill_leaving(&self, bytes: u64) {
        let mut filler =
            File::options().create(true).append(true).open(self.mounted_at.join("filler")).expect("a file");
        for chunk in [1 << 16, 1 << 10, 1] {
            while filler.write_all(&vec![1; chunk]).is_ok() {}
        }
        let filled = filler.metadata().expect("it is open").len();
        filler.set_len(filled - bytes).expect("cut");
        // Allocates space that was only reserved.
        let _ = filler.sync_all();
    }

    /// Undoes [`Self::fill`] and [`Self::fill_leaving`].
    pub(crate) fn free(&self) {
        // A removed file keeps its blocks while it is open, and a process that another test is starting may have
        // inherited its descriptor. Truncation frees the blocks in any case.
        File::options().write(true).truncate(true).open(self.mounted_at.join("filler")).expect("it was filled");
    }

    /// Prepares a power cut, so that it happens without a delay.
    pub(crate) fn power_switch(&self) -> PowerSwitch {
        // EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH, from the kernel's fs/ext4/ext4.h: no more data reaches the
        // disk, not even the journal in memory. In Rust, an ioctl would need `unsafe`.
        let shutdown = r#"
            open(my $dir, "<", $ARGV[0]) or die $!;
            my $flags = pack("L", 2);
            $| = 1;
            print "ready\n";
            <STDIN>;
            ioctl($dir, 0x8004587d, $flags) or die $!;
        "#;
        let mut perl = Command::new("perl")
            .args(["-e", shutdown, text(self.path())])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("perl was found before");
        let mut ready = [0; 6];
        perl.stdout.take().expect("piped").read_exact(&mut ready).expect("it opens the directory");
        PowerSwitch { perl }
    }

    /// Mounts the disk after a power cut. No process may still use it.
    pub(crate) fn restart(&self) {
        self.unmount_everywhere();
        self.mount().expect("mounts again");
    }

    /// Unmounts the disk, including the copies in mount namespaces that other processes have created meanwhile.
    /// While a copy exists, `mount` reuses the running file system instead of reading the image.
    fn unmount_everywhere(&self) {
        run("umount", &[text(self.path())]).expect("no process uses the disk");

        // Removing a mount point detaches its mounts in all other namespaces. See mount_namespaces(7).
        fs::remove_dir(self.path()).expect("it is unmounted");

        // A namespace that is just being destroyed releases its copy by itself, which may be later.
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while self.has_loop_device() {
            assert!(Instant::now() < deadline, "the unmounted disk is still in use");
        }
    }

    fn has_loop_device(&self) -> bool {
        let devices = run("losetup", &["--associated", text(&self.image)]).expect("losetup comes with mount");
        !devices.is_empty()
    }

    fn mount(&self) -> Result<(), String> {
        fs::create_dir(&self.mounted_at).expect("a directory");
        run("mount", &["-o", "loop", text(&self.image), text(&self.mounted_at)])?;
        Ok(())
    }
}

/// Cuts the power of a disk.
pub(crate) struct PowerSwitch {
    perl: Child,
}

impl PowerSwitch {
    pub(crate) fn cut_power(mut self) {
        drop(self.perl.stdin.take());
        assert!(self.perl.wait().expect("it ends").success(), "ext4 can be shut down");
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        let _ = run("umount", &["-l", text(&self.mounted_at)]);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the temporary directory is UTF-8")
}

/// Runs a program and returns its standard output.
fn run(program: &str, arguments: &[&str]) -> Result<Vec<u8>, String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    let reason = || format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    if output.status.success() { Ok(output.stdout) } else { Err(reason()) }
}
