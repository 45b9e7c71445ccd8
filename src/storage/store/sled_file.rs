//! Reads the file of a closed sled database in key order, and frees its disk space on the way, which sled itself can't.
//!
//! The format is that of sled 0.34.7 (`serialization.rs`). A *snapshot* file, written when sled opens, says where each page of
//! the tree is: a node, and later changes to it. Leaves point to their right neighbours.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::Row;
use crate::platform;

/// Kinds of messages in the file.
const NODE: u8 = 8;
const CHANGE: u8 = 10;

/// No message is longer than one of sled's segments.
const MESSAGE_BYTES_MAX: u64 = 512 * 1024;

#[derive(Debug)]
pub(super) struct SledFile {
    file: File,
    /// By page id. Without those that have been freed.
    leaves: BTreeMap<u64, Leaf>,
    /// The starts and ends of the messages that are still needed, once the rest is freed.
    needed: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Leaf {
    /// An empty end is no limit.
    keys: Range<Vec<u8>>,
    next: Option<u64>,
    /// Where the node is, and then each change.
    messages: Vec<Range<u64>>,
}

/// Reads the entries of a range of keys.
#[derive(Debug)]
pub(super) struct Cursor {
    keys: Range<Vec<u8>>,
    /// The leaves that overlap with the range, and how many of them have been read and freed.
    leaves: Vec<u64>,
    read: usize,
    freed: usize,
    ahead: VecDeque<Row>,
}

impl SledFile {
    /// sled must have changed nothing since it last opened this directory.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        let newest = names.iter().filter_map(|name| name.to_str()).filter(|name| name.starts_with("snap.")).max();
        let pages = page_table(&fs::read(dir.join(newest.ok_or_else(malformed)?))?).ok_or_else(malformed)?;
        let file = File::options().read(true).write(true).open(dir.join("db"))?;
        let mut opened = Self { file, leaves: BTreeMap::new(), needed: BTreeMap::new() };
        for (id, messages) in (0..).zip(pages) {
            let Some(node) = messages.first().map(|node| opened.read(node)).transpose()? else { continue };
            if let Some((LeafHeader { keys, next, .. }, _)) = body(&node, NODE).and_then(leaf_header) {
                opened.leaves.insert(id, Leaf { keys, next, messages });
            }
        }
        Ok(opened)
    }

    /// Fails if a leaf of the range is missing.
    pub(super) fn cursor(&self, keys: Range<Vec<u8>>) -> io::Result<Cursor> {
        let ends_after = |leaf: &Leaf, key: &Vec<u8>| leaf.keys.end.is_empty() || leaf.keys.end > *key;
        let first =
            self.leaves.iter().filter(|(_, leaf)| leaf.keys.start <= keys.start && ends_after(leaf, &keys.start));
        let (mut id, mut leaf) = first.min_by_key(|(_, leaf)| &leaf.keys.start).ok_or_else(malformed)?;
        let mut leaves = vec![*id];
        while !ends_after(leaf, &keys.end) {
            let next = leaf.next.and_then(|next| self.leaves.get_key_value(&next));
            let follows =
                |(_, next): &(_, &Leaf)| next.keys.start == leaf.keys.end && ends_after(next, &next.keys.start);
            (id, leaf) = next.filter(follows).ok_or_else(malformed)?;
            leaves.push(*id);
        }
        Ok(Cursor { keys, leaves, read: 0, freed: 0, ahead: VecDeque::new() })
    }

    /// The next key and value.
    pub(super) fn next(&self, cursor: &mut Cursor) -> io::Result<Option<Row>> {
        while cursor.ahead.is_empty()
            && let Some(leaf) = cursor.leaves.get(cursor.read).and_then(|id| self.leaves.get(id))
        {
            let messages = leaf.messages.iter().map(|message| self.read(message)).collect::<io::Result<Vec<_>>>()?;
            let entries = entries(&messages).ok_or_else(malformed)?;
            cursor.ahead = entries.into_iter().filter(|(key, _)| cursor.keys.contains(key)).collect();
            cursor.read += 1;
        }
        Ok(cursor.ahead.pop_front())
    }

    /// Fails if the file system can't free parts of a file.
    pub(super) fn check_freeing(&self) -> io::Result<()> {
        let end = self.file.metadata()?.len();
        self.free(&(end..end + 1))
    }

    /// Frees everything but the leaves of these cursors, which is often most of the file. sled can't open it afterwards.
    pub(super) fn free_all_but(&mut self, cursors: [&Cursor; 2]) -> io::Result<()> {
        let leaves = cursors.into_iter().flat_map(|cursor| &cursor.leaves).filter_map(|id| self.leaves.get(id));
        let end = self.file.metadata()?.len();
        let messages = leaves.flat_map(|leaf| &leaf.messages).map(|message| (message.start, message.end));
        self.needed = messages.chain([(end, end)]).collect();
        self.needed.keys().try_for_each(|start| self.free_before(*start))?;
        self.file.sync_all()
    }

    /// Frees the leaves that a cursor has read, if they end with or before a key.
    pub(super) fn free_up_to(&mut self, cursor: &mut Cursor, key: &[u8]) -> io::Result<()> {
        // The first one may be the last one of another cursor.
        cursor.freed = cursor.freed.max(1);
        while cursor.freed < cursor.read
            && let Some(leaf) = cursor.leaves.get(cursor.freed).and_then(|id| self.leaves.get(id))
            && !leaf.keys.end.is_empty()
            && leaf.keys.end.as_slice() <= key
        {
            for message in &leaf.messages {
                self.needed.remove(&message.start);
                self.needed.range(message.start..).take(1).try_for_each(|(next, _)| self.free_before(*next))?;
            }
            cursor.freed += 1;
        }
        Ok(())
    }

    /// Frees the whole gap before a needed message, since only blocks that lie within one call are given back.
    fn free_before(&self, start: u64) -> io::Result<()> {
        self.free(&(self.needed.range(..start).next_back().map_or(0, |(_, end)| *end)..start))
    }

    fn free(&self, bytes: &Range<u64>) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        Ok(platform::punch_hole(&self.file, bytes)?)
    }

    fn read(&self, message: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(message.end - message.start).map_err(|_| malformed())?];
        self.file.read_exact_at(&mut bytes, message.start)?;
        Ok(bytes)
    }
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the pages of sled's file are incomplete")
}

/// Where the messages of each page are. None for a page that is free.
fn page_table(snapshot: &[u8]) -> Option<Vec<Vec<Range<u64>>>> {
    // It ends with a length and a checksum, and begins with a sequence number and an offset.
    let mut input = Input(snapshot.split_last_chunk::<12>()?.0);
    input.bytes(8).and_then(|_| input.number())?;
    let mut pages = Vec::new();
    while let Some(count) = input.byte() {
        if count == 0 {
            input.offset()?;
        }
        let message = |_| {
            let (offset, len) = (input.offset()?, input.number().filter(|len| *len <= MESSAGE_BYTES_MAX)?);
            Some(offset..offset.checked_add(len)?)
        };
        pages.push((0..count).map(message).collect::<Option<_>>()?);
    }
    Some(pages)
}

/// The content of a message of this kind, unless some of it has been freed.
fn body(message: &[u8], kind: u8) -> Option<Input<'_>> {
    let mut input = Input(message);
    let (found, found_kind) = (input.bytes(4)?, input.byte()?);
    let (len, _segment, _page) = (input.number()?, input.number()?, input.number()?);
    let (header, body) = (message.get(4..message.len() - input.0.len())?, input.bytes(len)?);
    (found_kind == kind && found == crc(header, body)).then_some(Input(body))
}

fn crc(header: &[u8], body: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(body);
    hasher.update(header);
    (!hasher.finalize()).to_le_bytes()
}

struct LeafHeader {
    keys: Range<Vec<u8>>,
    next: Option<u64>,
    /// What all keys begin with. They are stored without it.
    prefix: Vec<u8>,
}

/// `None` for any other node.
fn leaf_header(mut input: Input<'_>) -> Option<(LeafHeader, Input<'_>)> {
    let (next, _merging_child, _merging, prefix_len) = (input.number()?, input.number()?, input.byte()?, input.byte()?);
    let keys = input.string()?..input.string()?;
    let prefix = keys.start.get(..prefix_len.into())?.to_vec();
    (input.byte()? == 0).then_some((LeafHeader { keys, next: (next > 0).then_some(next), prefix }, input))
}

/// The keys and values of a leaf.
fn entries(messages: &[Vec<u8>]) -> Option<BTreeMap<Vec<u8>, Vec<u8>>> {
    let (node, changes) = messages.split_first()?;
    let (LeafHeader { prefix, .. }, mut input) = leaf_header(body(node, NODE)?)?;
    let key = |input: &mut Input<'_>| Some([prefix.as_slice(), &input.string()?].concat());
    let keys = (0..input.number()?).map(|_| key(&mut input)).collect::<Option<Vec<_>>>()?;
    let mut entries = keys.into_iter().map(|key| Some((key, input.string()?))).collect::<Option<BTreeMap<_, _>>>()?;
    for change in changes {
        let mut input = body(change, CHANGE)?;
        match input.byte()? {
            0 => drop(entries.insert(key(&mut input)?, input.string()?)),
            1 => drop(entries.remove(&key(&mut input)?)),
            // The steps of a merge change no entries.
            _ => {}
        }
    }
    Some(entries)
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn bytes(&mut self, len: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(len).ok()?)
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    /// SQLite 4's variable-length integer, but little-endian in its long forms.
    fn number(&mut self) -> Option<u64> {
        let mut byte = || self.byte().map(u64::from);
        Some(match byte()? {
            small @ ..=240 => small,
            first @ 241..=248 => 240 + 256 * (first - 241) + byte()?,
            249 => 2288 + 256 * byte()? + byte()?,
            first => self.bytes(first - 247)?.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)),
        })
    }

    fn string(&mut self) -> Option<Vec<u8>> {
        self.number().and_then(|len| self.bytes(len)).map(<[u8]>::to_vec)
    }

    /// The offset of a message, after its sequence number. `None` if it is in a file of its own, which a store never has.
    fn offset(&mut self) -> Option<u64> {
        self.bytes(8).and_then(|_| self.byte()).filter(|kind| *kind == 0)?;
        self.number()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::Target;

    #[test]
    fn fuzz_pages_of_sled() {
        let message = |kind: u8, body: &[u8]| {
            let header = [kind, body.len().to_le_bytes()[0], 1, 1];
            [&crc(&header, body), &header, body].concat()
        };
        let (node, change) = (b"\x05\0\0\x01\x02ka\x02kz\0\x02\x01a\x01b\x011\x012", b"\x01\x01a");
        let leaf = |node: &[u8], change: &[u8]| entries(&[message(NODE, node), message(CHANGE, change)]);
        assert_eq!(leaf(node, change), Some([(b"kb".to_vec(), b"2".to_vec())].into()));
        let mut half_freed = message(NODE, node);
        half_freed[8..].fill(0);
        assert!(body(&half_freed, NODE).is_none(), "zeros would read as a leaf with all keys");
        let snapshot = [&[0; 9][..], &[1], &[0; 9], &[20, 30], &[0; 12]].concat();
        assert_eq!(page_table(&snapshot).as_deref().map(<[_]>::concat), Some(std::iter::once(20..50).collect()));
        Target::new("pages of sled", vec![node.to_vec(), change.to_vec(), snapshot]).run(|input| {
            let _ = (page_table(input), body(input, NODE).is_some(), leaf(input, change), leaf(node, input));
        });
    }
}
