//! A cache of compressed chunks (fragments), so that streams that send the same text compress it only once.
//!
//! A lookup compares both the text and its deflate dictionary in full. A stream therefore never gets a fragment that
//! refers back to bytes that it hasn't sent.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, LazyLock};

use flate2::{Compress, Compression, FlushCompress};
use parking_lot::Mutex;

use crate::broker::Chunk;

/// The size limit of the cache. An eviction only worsens compression: the evicted text can't be the dictionary for a
/// stream's next chunk.
const CACHE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Bounds on the deflate dictionary, which is otherwise as long as the stream's previous chunk. The maximum is
/// deflate's window. The minimum lets small messages refer back to several earlier ones.
const DICTIONARY_BYTES_MIN: usize = 4 * 1024;
const DICTIONARY_BYTES_MAX: usize = 32 * 1024;

/// The process-wide cache of compressed fragments. All nodes in a process can share it, since it is keyed by content.
static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

thread_local! {
    /// Each thread that compresses has one compressor, which takes a third of a megabyte.
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(Compression::default(), false));
}

/// A text as deflate blocks, which end with a sync flush.
pub(super) struct Fragment {
    pub(super) deflated: Chunk,
    /// The uncompressed dictionary, followed by the text.
    uncompressed: Vec<u8>,
    text_bytes: usize,
    /// The checksum of [`Self::next_dictionary`].
    next_dictionary_checksum: u32,
}

/// The checksums of a dictionary and a text, and the size of the text.
type CacheKey = (u32, u32, usize);

#[derive(Default)]
struct Cache {
    fragments: HashMap<CacheKey, Arc<Fragment>>,
    oldest_first: VecDeque<CacheKey>,
    bytes: usize,
}

/// Returns `text` in compressed form, and the number of bytes that had to be compressed (0 on a cache hit). `before`
/// supplies the dictionary, so the result must be sent directly after that fragment.
pub(super) fn get_or_compress(before: Option<&Fragment>, text: &[u8]) -> (Arc<Fragment>, usize) {
    let dictionary = before.map_or(&[][..], Fragment::next_dictionary);
    let key = (before.map_or(0, |fragment| fragment.next_dictionary_checksum), crc32fast::hash(text), text.len());
    let known = CACHE.lock().fragments.get(&key).cloned();
    if let Some(fragment) = known.filter(|fragment| fragment.dictionary_and_text() == (dictionary, text)) {
        return (fragment, 0);
    }

    let fragment = Arc::new(Fragment::new(dictionary, text));
    let mut cache = CACHE.lock();
    // If another thread has cached the same fragment meanwhile, that copy stays, since its streams refer to it.
    let fragment = cache
        .fragments
        .get(&key)
        .filter(|known| known.dictionary_and_text() == (dictionary, text))
        .cloned()
        .unwrap_or(fragment);
    cache.insert(key, &fragment);
    (fragment, text.len())
}

impl Cache {
    fn insert(&mut self, key: CacheKey, fragment: &Arc<Fragment>) {
        self.bytes += fragment.memory_bytes();
        match self.fragments.insert(key, Arc::clone(fragment)) {
            Some(replaced) => self.bytes -= replaced.memory_bytes(),
            None => self.oldest_first.push_back(key),
        }

        while self.bytes > CACHE_BYTES_MAX
            && let Some(oldest) = self.oldest_first.pop_front().and_then(|key| self.fragments.remove(&key))
        {
            self.bytes -= oldest.memory_bytes();
        }
    }
}

impl Fragment {
    fn new(dictionary: &[u8], text: &[u8]) -> Self {
        let deflated = COMPRESSOR.with_borrow_mut(|compressor| deflate(compressor, dictionary, text));
        let uncompressed = [dictionary, text].concat();
        let fragment = Self {
            deflated: deflated.as_slice().into(),
            uncompressed,
            text_bytes: text.len(),
            next_dictionary_checksum: 0,
        };
        Self { next_dictionary_checksum: crc32fast::hash(fragment.next_dictionary()), ..fragment }
    }

    /// Returns the dictionary and the text.
    fn dictionary_and_text(&self) -> (&[u8], &[u8]) {
        self.uncompressed.split_at(self.uncompressed.len() - self.text_bytes)
    }

    /// The dictionary for the following fragment: the last bytes that a stream has sent, up to the end of this
    /// fragment.
    fn next_dictionary(&self) -> &[u8] {
        let bytes = self.text_bytes.clamp(DICTIONARY_BYTES_MIN, DICTIONARY_BYTES_MAX);
        self.uncompressed.split_at(self.uncompressed.len().saturating_sub(bytes)).1
    }

    fn memory_bytes(&self) -> usize {
        self.uncompressed.len() + self.deflated.http_chunk().len() + size_of::<Self>() + 2 * size_of::<CacheKey>()
    }
}

fn deflate(compressor: &mut Compress, dictionary: &[u8], text: &[u8]) -> Vec<u8> {
    const CANNOT_FAIL_REASON: &str = "a compressor that was reset takes any bytes";
    compressor.reset();
    if !dictionary.is_empty() {
        compressor.set_dictionary(dictionary).expect(CANNOT_FAIL_REASON);
    }

    let mut deflated = Vec::new();
    let mut rest = text;
    // The flush is complete once the compressor leaves part of the output buffer unused.
    while deflated.len() == deflated.capacity() || !rest.is_empty() {
        deflated.reserve(rest.len() + 64);
        let before = compressor.total_in();
        compressor.compress_vec(rest, &mut deflated, FlushCompress::Sync).expect(CANNOT_FAIL_REASON);
        rest = rest.split_at(usize::try_from(compressor.total_in() - before).expect("part of a slice")).1;
    }
    deflated
}
