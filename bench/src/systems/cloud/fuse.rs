//! A FUSE server for a single file, whose reads and writes complete late.
//!
//! A loop device needs only five operations, so this speaks the protocol of `<linux/fuse.h>` directly. The comments name
//! that header's structures and fields.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::thread;
use std::time::Instant;

use bytes::{Buf, BufMut};
use rustix::io::Errno;

use super::delay_line::{Chunk, DelayLine};

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;

const ASYNC_READ: u32 = 1 << 0;
const BIG_WRITES: u32 = 1 << 5;
const ASYNC_DIO: u32 = 1 << 15;
const MAX_PAGES: u32 = 1 << 22;

const OUT_HEADER_BYTES: usize = 16;
const OPEN_OUT_BYTES: usize = 16;
const INIT_OUT_BYTES: usize = 64;
const ATTR_OUT_BYTES: usize = 104;

const QUEUE_DEPTH: u16 = 128;
const REQUEST_PAGES_MAX: u16 = 256;
const REQUEST_BYTES_MAX: u32 = 1024 * 1024;

/// Serves `image` on a mounted `/dev/fuse`, until that fails or is unmounted. `completion_time` is called with the size of
/// each read and write.
pub(super) fn serve(mut device: File, image: &File, mut completion_time: impl FnMut(u32) -> Instant) -> io::Result<()> {
    let (replies, line) = DelayLine::new();
    let output = device.try_clone()?;
    thread::spawn(move || line.drain_into(output));

    // The kernel requires room for the largest write and its headers.
    let mut buffer = vec![0; 2 * REQUEST_BYTES_MAX as usize];
    loop {
        let len = device.read(&mut buffer)?;
        let (mut request, _) = buffer.split_at(len);
        let (opcode, id) = take_header(&mut request);

        let mut due = Instant::now();
        let result = match opcode {
            INIT => Ok(init_out()),
            GETATTR => Ok(attr_out(image)?),
            OPEN => Ok(vec![0; OPEN_OUT_BYTES]),
            READ => {
                let (offset, size) = take_extent(&mut request);
                due = completion_time(size);
                let mut data = vec![0; size as usize];
                image.read_exact_at(&mut data, offset).map(|()| data).or(Err(Errno::IO))
            }
            WRITE => {
                let (offset, size) = take_extent(&mut request);
                due = completion_time(size);
                image.write_all_at(request, offset).map(|()| write_out(size)).or(Err(Errno::IO))
            }
            // These expect no reply.
            FORGET | INTERRUPT => continue,
            // After ENOSYS for FSYNC, the kernel lets all flushes succeed at once, as on a volume without a volatile
            // cache.
            _ => Err(Errno::NOSYS),
        };
        replies.send(Chunk { due, bytes: reply(id, result) }).map_err(io::Error::other)?;
    }
}

/// Consumes a `fuse_in_header`, and returns the opcode and the id of its request.
fn take_header(request: &mut &[u8]) -> (u32, u64) {
    request.advance(4); // len
    let opcode = request.get_u32_ne();
    let id = request.get_u64_ne();
    request.advance(24); // nodeid, uid, gid, pid, padding
    (opcode, id)
}

/// Consumes a `fuse_read_in` or a `fuse_write_in`, and returns its offset and size.
fn take_extent(request: &mut &[u8]) -> (u64, u32) {
    request.advance(8); // fh
    let offset = request.get_u64_ne();
    let size = request.get_u32_ne();
    request.advance(20); // flags, lock_owner, padding
    (offset, size)
}

/// A `fuse_out_header`, followed by the body of a successful reply.
fn reply(id: u64, result: Result<Vec<u8>, Errno>) -> Vec<u8> {
    let (error, body) = match result {
        Ok(body) => (0, body),
        Err(errno) => (-errno.raw_os_error(), Vec::new()),
    };

    let mut out = Vec::new();
    out.put_u32_ne((OUT_HEADER_BYTES + body.len()).try_into().expect("the size of a read is limited"));
    out.put_i32_ne(error);
    out.put_u64_ne(id);
    out.put_slice(&body);
    out
}

fn init_out() -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u32_ne(7); // major
    out.put_u32_ne(31); // minor
    out.put_u32_ne(0); // max_readahead
    out.put_u32_ne(ASYNC_READ | BIG_WRITES | ASYNC_DIO | MAX_PAGES);
    out.put_u16_ne(QUEUE_DEPTH); // max_background
    out.put_u16_ne(QUEUE_DEPTH); // congestion_threshold
    out.put_u32_ne(REQUEST_BYTES_MAX); // max_write
    out.put_u32_ne(1); // time_gran
    out.put_u16_ne(REQUEST_PAGES_MAX);
    out.resize(INIT_OUT_BYTES, 0);
    out
}

fn attr_out(image: &File) -> io::Result<Vec<u8>> {
    let metadata = image.metadata()?;
    let mut out = Vec::new();
    out.put_u64_ne(86_400); // attr_valid, in seconds
    out.put_bytes(0, 8); // attr_valid_nsec, dummy
    out.put_u64_ne(1); // ino
    out.put_u64_ne(metadata.size());
    out.put_bytes(0, 44); // blocks, and three timestamps
    out.put_u32_ne(metadata.mode());
    out.put_u32_ne(1); // nlink
    out.resize(ATTR_OUT_BYTES, 0);
    Ok(out)
}

fn write_out(size: u32) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u32_ne(size);
    out.put_u32_ne(0); // padding
    out
}
