//! What the remains of a damaged log prove, and what they don't.

use super::*;

/// The first entry after an imagined checkpoint.
const NEEDED: u64 = 6;

/// Three segments. The newest has the last vote, unneeded and needed entries, and a truncation.
fn written_log() -> TempDir {
    let (dir, log) = new_log(small());
    let vote = |vote: &'static str| wait_for_callback(|done| log.save_vote(vote.into(), done)).expect("durable");
    for range in [0..2, 2..4] {
        append(&log, range, 8);
        log.roll();
        vote("old vote");
    }
    vote("last vote");
    append(&log, 4..9, 8);
    wait_for_callback(|done| log.truncate_from(index(NEEDED), done)).expect("durable");
    append(&log, NEEDED..8, 9);
    dir
}

/// Whether a start would accept the log. If so, checks that it would get the right entries.
fn is_accepted(dir: &TempDir) -> bool {
    let Ok(salvaged) = SalvagedLog::read(dir.path()) else { return false };
    let is_accepted = salvaged.is_vote_certain() && salvaged.is_complete_from(NEEDED);
    if is_accepted {
        let payloads: Vec<_> =
            salvaged.payloads(salvaged.readable_range_from(NEEDED)).map(|read| read.expect("intact")).collect();
        assert_eq!(payloads, [payload(6, 9), payload(7, 9)]);
    }
    is_accepted
}

#[test]
fn salvage_accepts_a_damaged_log_only_if_the_vote_and_all_needed_entries_are_intact() {
    let dir = written_log();
    let newest = segments(&dir).pop().expect("a segment");
    let intact = fs::read(&newest).expect("a file");
    let place_of = |text: &[u8]| intact.windows(text.len()).position(|bytes| bytes == text).expect("it is there");
    let vote = place_of(b"last vote") - record::HEADER_BYTES..place_of(b"last vote") + 9;
    for (at, length) in (0..intact.len()).flat_map(|at| [(at, 1), (at, 40)]) {
        let mut bytes = intact.clone();
        bytes.iter_mut().skip(at).take(length).for_each(|byte| *byte ^= 3);
        fs::write(&newest, bytes).expect("written");
        let hits_vote = at < vote.end && at + length > vote.start;
        let is_harmless = length == 1 && at == place_of(&payload(5, 8));
        let is_accepted = is_accepted(&dir);
        assert!(if is_accepted { !hits_vote } else { !is_harmless }, "{length} bytes at {at}");
    }
    for length in 0..intact.len() {
        fs::write(&newest, &intact[..length]).expect("written");
        assert!(!is_accepted(&dir), "cut at {length}");
    }
}

#[test]
fn a_log_with_a_missing_segment_can_be_rewritten_and_keeps_its_vote() {
    let dir = written_log();
    fs::remove_file(&segments(&dir)[1]).expect("removed");
    assert!(Log::open(dir.path(), small()).is_err() && is_accepted(&dir));

    let aside = TempDir::new().expect("a directory");
    let salvaged = SalvagedLog::read(dir.path()).expect("readable");
    salvaged.rewrite(Some((index(5), "log id".into())), vec![payload(6, 9)], aside.path()).expect("written");
    let log = reopen(&dir);
    assert_eq!(read_all(&log), entries(6..7, 9));
    assert_eq!(log.state().vote, Some("last vote".into()));
    assert_eq!(segments(&aside).len(), 2);
}

#[test]
fn a_zeroed_header_of_an_unneeded_segment_counts_as_damage_and_does_not_prevent_a_start() {
    let dir = written_log();
    let oldest = fs::OpenOptions::new().write(true).open(&segments(&dir)[0]).expect("a segment");
    oldest.write_all_at(&[0; segment::Header::BYTES], 0).expect("written");

    let error = Log::open(dir.path(), small()).expect_err("refused");
    assert!(error.is_damage(), "{error}");
    assert!(is_accepted(&dir));
}

#[test]
fn salvage_accepts_a_log_that_ends_in_a_torn_write_or_in_preallocated_space() {
    for tail in [b"a part of the next write".as_slice(), &[0; 100]] {
        let dir = written_log();
        let newest = segments(&dir).pop().expect("a segment");
        fs::write(&newest, [fs::read(&newest).expect("a file").as_slice(), tail].concat()).expect("written");
        assert!(is_accepted(&dir), "{tail:?}");
    }
}

#[test]
fn a_stray_segment_of_another_log_prevents_a_start_and_replaces_no_entry() {
    let (dir, log) = new_log(LogOptions::default());
    append(&log, 0..12, 8);
    drop(log);
    let other = written_log();
    let stray = segments(&other).pop().expect("a segment");
    fs::copy(&stray, dir.path().join(stray.file_name().expect("a name"))).expect("copied");

    assert!(!is_accepted(&dir));
    assert_eq!(SalvagedLog::read(dir.path()).expect("readable").readable_range_from(0), 0..12);
}
