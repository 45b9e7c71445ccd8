use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::read::GzDecoder;
use flate2::{Decompress, FlushDecompress};
use proptest::prelude::*;

use super::*;

/// A connection that collects what it accepts.
#[derive(Default)]
struct Wire {
    bytes: Mutex<Vec<u8>>,
    is_full: AtomicBool,
}

impl Sink for Wire {
    fn try_send(&self, chunk: &Chunk, _: Position, _: Instant) -> bool {
        let is_taken = !self.is_full.load(Ordering::Relaxed);
        self.bytes.lock().extend(if is_taken { chunk.as_ref() } else { &[] });
        is_taken
    }
}

/// An event with a text of this size, which is the same for the same seed, and compresses a little.
fn event(seed: u64, bytes: usize) -> String {
    let mut random = fastrand::Rng::with_seed(seed);
    format!("data: {}\n\n", (0..bytes).map(|_| random.alphanumeric()).collect::<String>())
}

fn chunk(topic: Option<&str>, text: &str) -> Chunk {
    Chunk::from(text.as_bytes()).with_topic(topic.map(|name| TopicName::parse(name).expect("a name")))
}

/// A stream that has sent its preamble.
fn begun() -> Encoder {
    let encoder = Encoder::default();
    encoder.encode(&chunk(None, ":\n"));
    encoder
}

fn any_chunk() -> impl Strategy<Value = Chunk> {
    let size = prop_oneof![8 => Just(40), 4 => Just(700), 2 => Just(1_500), 1 => Just(34_000)];
    let topic = prop_oneof![6 => Just(Some("a")), 1 => Just(Some("b")), 1 => Just(Some("inbox:u")), 1 => Just(None)];
    (topic, prop::collection::vec((0..3_u64, size), 1..4)).prop_map(|(topic, events)| {
        chunk(topic, &events.into_iter().map(|(seed, bytes)| event(seed, bytes)).collect::<String>())
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Each of four streams skips a chunk, writes it, or has it sent by the broker, which its connection may refuse.
    #[test]
    fn each_stream_inflates_to_what_it_has_sent_after_every_chunk(
        steps in prop::collection::vec((any_chunk(), prop::array::uniform4(0..8)), 0..12),
    ) {
        for stream in 0..4 {
            let (encoder, wire) = (Arc::new(Encoder::default()), Arc::new(Wire::default()));
            let sink = encoder.sink(&(wire.clone() as Arc<dyn Sink>));
            let (mut plain, mut inflated, mut inflater) = (Vec::<u8>::new(), Vec::new(), Decompress::new_gzip(15));
            for (chunk, actions) in &steps {
                wire.is_full.store(actions[stream] == 1, Ordering::Relaxed);
                let is_sent = match actions[stream] {
                    0 => false,
                    1..5 => sink.try_send(chunk, Position::ZERO, Instant::now()),
                    _ => wire.try_send(&encoder.encode(chunk).chunk, Position::ZERO, Instant::now()),
                };
                plain.extend(if is_sent { chunk.as_ref() } else { &[] });
                let unread = wire.bytes.lock()[usize::try_from(inflater.total_in())?..].to_vec();
                inflated.reserve(chunk.as_ref().len() + 1);
                inflater.decompress_vec(&unread, &mut inflated, FlushDecompress::Sync)?;
                prop_assert!(inflated == plain);
                prop_assert!(!is_sent || unread.ends_with(&SYNC_FLUSH[1..]));
            }
            let mut whole = wire.bytes.lock().clone();
            whole.extend(encoder.finish().as_ref());
            // This one checks the trailer.
            let mut inflated = Vec::new();
            GzDecoder::new(&*whole).read_to_end(&mut inflated)?;
            prop_assert!(inflated == plain);
        }
    }
}

#[test]
fn streams_share_fragments_once_they_have_the_same_dictionary() {
    let (early, also_early, late) = (begun(), begun(), begun());
    let message = |number: u64| chunk(Some("shared"), &event(1_000 + number, 1_000));
    let mut fresh = Vec::new();
    for number in 0..12 {
        assert_ne!(early.encode(&message(number)).cache_miss_bytes, 0);
        assert_eq!(also_early.encode(&message(number)).cache_miss_bytes, 0);
        if number >= 3 {
            fresh.push(late.encode(&message(number)).cache_miss_bytes > 0);
        }
    }
    assert_eq!(fresh, [true, true, true, true, true, false, false, false, false]);
}

#[test]
fn compressed_size_leaks_a_secret_only_within_the_same_non_inbox_topic() {
    let (secret, wrong) = (event(1, 2_000), event(2, 2_000));
    // Whether the right guess takes far fewer bytes than a wrong one.
    let is_betrayed = |chunks: &dyn Fn(&str) -> Vec<Chunk>| {
        let bytes = |guess| {
            let encoder = begun();
            chunks(guess).iter().map(|chunk| encoder.encode(chunk).chunk.as_ref().len()).sum::<usize>()
        };
        bytes(&secret) + 100 < bytes(&wrong)
    };
    assert!(is_betrayed(&|guess| vec![chunk(Some("a"), &secret), chunk(Some("a"), guess)]));
    assert!(!is_betrayed(&|guess| vec![chunk(Some("a"), &secret), chunk(Some("b"), guess)]));
    for topic in [Some("inbox:u"), None] {
        assert!(!is_betrayed(&|guess| vec![chunk(topic, &secret), chunk(topic, guess)]));
        assert!(!is_betrayed(&|guess| vec![chunk(topic, &format!("{secret}{guess}"))]));
    }
}

#[test]
fn texts_with_colliding_crc32_do_not_share_a_cached_fragment() {
    let texts = [b"plumless", b"buckeroo"];
    assert_eq!(crc32fast::hash(texts[0]), crc32fast::hash(texts[1]));
    assert_ne!(
        fragments::get_or_compress(None, texts[0]).0.deflated,
        fragments::get_or_compress(None, texts[1]).0.deflated
    );
}

#[test]
fn accept_encoding_has_to_allow_gzip() {
    let accepts = |value: &str| is_accepted(&HeaderMap::from_iter([(ACCEPT_ENCODING, value.parse().expect("ASCII"))]));
    for value in ["gzip", "gzip, deflate, br, zstd", "br,GZip;q=0.5", "*", "x-gzip", "*;q=0, gzip"] {
        assert!(accepts(value), "{value}");
    }
    for value in ["", "identity", "br", "gzip;q=0", "gzip ; q=0.000, *", "*;q=0", "notgzip"] {
        assert!(!accepts(value), "{value}");
    }
    assert!(!is_accepted(&HeaderMap::new()));
}
