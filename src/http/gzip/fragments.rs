//! The fragments that streams have recently compressed.
//!
//! A fragment is found by its dictionary and its text, and both are compared in full. So a stream can't get a fragment that refers to
//! anything but what it has sent, whatever the broker has batched, merged or replayed.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use flate2::{Compress, Compression, FlushCompress};

use crate::broker::Chunk;

/// The size limit of the cache. If a stream's last fragment was evicted, its next fragment has no dictionary.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// A dictionary is as long as the previous text, within these bounds. The upper bound is the window of deflate. The lower
/// bound includes earlier small messages, so streams share a fragment only once they have all sent those messages.
const DICTIONARY_BYTES_MIN: usize = 4 * 1024;
const DICTIONARY_BYTES_MAX: usize = 32 * 1024;

/// Fragments depend on nothing but their bytes, so a process needs only one cache.
static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

thread_local! {
    /// Each thread that compresses has one compressor, which takes a third of a megabyte.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(Compression::default(), false));
}

/// A text as deflate blocks, which end with a sync flush.
pub(super) struct Fragment {
    pub(super) deflated: Chunk,
    /// The uncompressed dictionary, followed by the text.
    plain: Vec<u8>,
    text_bytes: usize,
    /// The checksum of [`Self::next_dictionary`].
    next_checksum: u32,
}

/// The checksums of a dictionary and a text, and the size of the text.
type Key = (u32, u32, usize);

#[derive(Default)]
struct Cache {
    fragments: HashMap<Key, Arc<Fragment>>,
    oldest_first: VecDeque<Key>,
    bytes: usize,
}

/// Returns the fragment for a text, and how many bytes had to be compressed for it. With `before`, the result must be sent
/// directly after that fragment. Without it, the result has no dictionary.
pub(super) fn get(before: Option<&Fragment>, text: &[u8]) -> (Arc<Fragment>, usize) {
    let dictionary = before.map_or(&[][..], Fragment::next_dictionary);
    let key = (before.map_or(0, |fragment| fragment.next_checksum), crc32fast::hash(text), text.len());
    let known = lock().fragments.get(&key).cloned();
    if let Some(fragment) = known.filter(|fragment| fragment.parts() == (dictionary, text)) {
        return (fragment, 0);
    }

    let fragment = Arc::new(Fragment::new(dictionary, text));
    let mut cache = lock();
    // If another thread has cached the same fragment meanwhile, that copy stays, since its streams refer to it.
    let fragment =
        cache.fragments.get(&key).filter(|known| known.parts() == (dictionary, text)).cloned().unwrap_or(fragment);
    cache.insert(key, &fragment);
    (fragment, text.len())
}

fn lock() -> MutexGuard<'static, Cache> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cache {
    fn insert(&mut self, key: Key, fragment: &Arc<Fragment>) {
        self.bytes += fragment.memory_bytes();
        match self.fragments.insert(key, Arc::clone(fragment)) {
            Some(replaced) => self.bytes -= replaced.memory_bytes(),
            None => self.oldest_first.push_back(key),
        }

        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.oldest_first.pop_front().and_then(|key| self.fragments.remove(&key))
        {
            self.bytes -= oldest.memory_bytes();
        }
    }
}

impl Fragment {
    fn new(dictionary: &[u8], text: &[u8]) -> Self {
        let deflated = COMPRESSOR.with_borrow_mut(|compressor| deflate(compressor, dictionary, text));
        let plain = [dictionary, text].concat();
        let fragment = Self { deflated: deflated.as_slice().into(), plain, text_bytes: text.len(), next_checksum: 0 };
        Self { next_checksum: crc32fast::hash(fragment.next_dictionary()), ..fragment }
    }

    /// Returns the dictionary and the text.
    fn parts(&self) -> (&[u8], &[u8]) {
        self.plain.split_at(self.plain.len() - self.text_bytes)
    }

    /// The dictionary for the following fragment: the last bytes that a stream has sent, up to the end of this fragment.
    fn next_dictionary(&self) -> &[u8] {
        let bytes = self.text_bytes.clamp(DICTIONARY_BYTES_MIN, DICTIONARY_BYTES_MAX);
        self.plain.split_at(self.plain.len().saturating_sub(bytes)).1
    }

    fn memory_bytes(&self) -> usize {
        self.plain.len() + self.deflated.http_chunk().len() + size_of::<Self>() + 2 * size_of::<Key>()
    }
}

fn deflate(compressor: &mut Compress, dictionary: &[u8], text: &[u8]) -> Vec<u8> {
    const USAGE: &str = "a compressor that was reset takes any bytes";
    compressor.reset();
    if !dictionary.is_empty() {
        compressor.set_dictionary(dictionary).expect(USAGE);
    }

    let mut deflated = Vec::new();
    let mut rest = text;
    // The flush is complete once the compressor leaves part of the output buffer unused.
    while deflated.len() == deflated.capacity() || !rest.is_empty() {
        deflated.reserve(rest.len() + 64);
        let before = compressor.total_in();
        compressor.compress_vec(rest, &mut deflated, FlushCompress::Sync).expect(USAGE);
        rest = rest.split_at(usize::try_from(compressor.total_in() - before).expect("part of a slice")).1;
    }
    deflated
}
