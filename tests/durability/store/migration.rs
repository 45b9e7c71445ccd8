//! The conversion of stores that had their rows in sled, under kills and power cuts.

use std::fs;
use std::path::Path;
use std::time::Duration;

use fastrand::Rng;
use repl::testing::{Change, Store};

use super::files::{self, Rows};
use crate::ext4::Ext4;
use crate::workload::{Fsync, Worker, Workload};

/// Opens a store: step 0 is before that, and step 1 after it.
#[derive(Default)]
pub(crate) struct Migration;

impl Workload for Migration {
    const NAME: &'static str = "store-migration";
    const STEPS: u64 = 2;
    const STEP_TIME_MAX: Duration = Duration::from_millis(150);
    const IN_FLIGHT_MAX: u64 = 1;

    fn run(dir: &Path, _seed: u64, _fsync: Fsync, acknowledge: impl Fn(u64) + Clone + Send + 'static) {
        acknowledge(0);
        Store::open(dir).expect("opens");
        acknowledge(1);
    }

    fn verify(&mut self, dir: &Path, _seed: u64, _acknowledged: Option<u64>) -> Result<u64, String> {
        let store = Store::open(dir).map_err(|error| error.to_string())?;
        if files::rows(&store) == rows().into_iter().collect::<Rows>() { Ok(0) } else { Err("rows differ".to_owned()) }
    }
}

/// 20 MB of messages in five topics, some in several parts, in the order of their positions, 5,000 topics, members and
/// tombstones, and a row of another kind.
fn rows() -> Vec<(Vec<u8>, Vec<u8>)> {
    let message = |position: u64| {
        let key = [&[3][..], &(position / 50 % 5).to_be_bytes(), &position.to_be_bytes()].concat();
        (key, position.to_le_bytes().repeat(if position.is_multiple_of(40) { 5_500 } else { 500 }))
    };
    let numbered = |number: u64| {
        (files::numbered_key(2 + 3 * (number.to_le_bytes()[0] % 3), 10 + number), number.to_le_bytes().repeat(100))
    };
    (0..4_000).map(message).chain((0..5_000).map(numbered)).chain([(vec![1], b"meta".to_vec())]).collect()
}

/// Writes the rows as 64f7c26 did, or as 0f0bc1d5 did: with the messages in segments, which have not changed since.
fn write_version(version: u32, dir: &Path) {
    let (mut in_sled, mut manifest) = (rows(), Vec::new());
    if version == 2 {
        let packed = in_sled.extract_if(.., |(key, _)| key.starts_with(&[3]));
        let today = crate::directory_in_memory();
        let changes = packed.map(|(key, value)| Change::Put { key, value });
        Store::open(today.path()).and_then(|store| store.commit(changes)).expect("commits");
        files::copy(&today.path().join("segments"), &dir.join("segments"));
        // Without a lock to wait for.
        files::copy(&today.path().join("state-1"), &today.path().join("read"));
        let db = sled::open(today.path().join("read")).expect("opens");
        manifest.extend(db.scan_prefix([3]).map(|record| record.expect("reads")));
    }
    let config = sled::Config::new().path(dir.join("state-1")).mode(sled::Mode::LowSpace).flush_every_ms(None);
    let db = config.open().expect("opens");
    let (mut count, mut sum) = (0_u128, 0_u64);
    let mut add = |key: &[u8], value: &[u8]| {
        let crc = crc32c::crc32c(&[&(key.len() as u64).to_le_bytes()[..], key, value].concat());
        (count, sum) = (count + 1, sum.wrapping_add(u64::from(crc32c::crc32c(key)) << 32 | u64::from(crc)));
        crc
    };
    for (key, record) in manifest {
        add(&key, &record);
        db.insert(key, record).expect("writes");
    }
    for (key, value) in in_sled {
        let crc = add(&key, &value);
        let len = u32::try_from(value.len()).expect("a short value").to_le_bytes();
        for (number, part) in (0_u32..).zip(value.chunks(4096)) {
            let (key, part) = match number {
                0 => ([&[1][..], &key].concat(), [&crc.to_le_bytes()[..], &len, part].concat()),
                _ => ([&[2][..], &key, &number.to_be_bytes()].concat(), part.to_vec()),
            };
            db.insert(key, part).expect("writes");
        }
    }
    let tally = (count << 64 | u128::from(sum)).to_le_bytes();
    for (name, payload) in [("version", &version.to_le_bytes()[..]), ("tally", &tally)] {
        let crc = crc32c::crc32c(&[name.as_bytes(), payload].concat()).to_le_bytes();
        db.insert([&[0], name.as_bytes()].concat(), [&crc, payload].concat()).expect("writes");
    }
    // Reading makes sled finish its splits.
    assert!(db.iter().count() > 5_000);
    db.flush().expect("flushes");
}

/// Interrupts the conversion later and later, until it completes.
fn check_interruptions(version: u32, free_bytes: u64) {
    let disk = Ext4::new(192 << 20);
    let (original, dir) = (crate::directory_in_memory(), disk.path().join("state"));
    write_version(version, original.path());
    files::copy(original.path(), &dir);
    disk.fill_leaving(free_bytes);
    disk.restart();
    let mut rng = Rng::with_seed(3);
    for attempt in 0.. {
        let power_switch = disk.power_switch();
        let mut running = Worker::start::<Migration>(&dir, 0, Fsync::Enabled, &[]);
        running.wait_for_step(0);
        let acknowledged = running.run_for(Migration::STEP_TIME_MAX.mul_f64(1.3_f64.powi(attempt) - rng.f64()));
        power_switch.cut_power();
        running.kill();
        disk.restart();
        if acknowledged == Some(1) {
            break;
        }
        assert!(attempt < 25, "it makes no progress: {:?}", Store::open(&dir));
    }
    assert_eq!(Migration.verify(&dir, 0, None), Ok(0));
    assert!(Store::open(&dir).and_then(|store| store.size_on_disk()).expect("opens") < 30 << 20);
}

/// There is room for the new segments, but not for a copy of sled's file.
#[test]
#[ignore = "needs root, for a loop device"]
fn a_conversion_from_version_1_survives_power_cuts() {
    check_interruptions(1, 52 << 20);
}

#[test]
#[ignore = "needs root, for a loop device"]
fn a_conversion_from_version_2_survives_power_cuts() {
    check_interruptions(2, 100 << 20);
}

#[test]
#[ignore = "needs root, for a loop device"]
fn a_conversion_is_refused_beforehand_if_the_disk_is_too_small() {
    let disk = Ext4::new(96 << 20);
    let (original, dir) = (crate::directory_in_memory(), disk.path().join("state"));
    write_version(2, original.path());
    files::copy(original.path(), &dir);
    disk.fill_leaving(12 << 20);
    let refusal = format!("{:?}", Store::open(&dir).expect_err("it doesn't fit"));
    assert!(refusal.contains("needs 16 MiB"), "{refusal}");
    assert_eq!(files::names(&dir), ["lock", "segments", "state-1"]);
    assert_eq!(files::names(&dir.join("segments")), files::names(&original.path().join("segments")));
    disk.free();
    assert_eq!(Migration.verify(&dir, 0, None), Ok(0));
}

#[test]
fn a_store_that_an_earlier_release_has_partly_converted_is_refused() {
    let dir = crate::directory_in_memory();
    drop(Store::open(dir.path()).expect("opens"));
    fs::write(dir.path().join("state-1/incomplete"), "").expect("writes");
    assert!(format!("{:?}", Store::open(dir.path()).expect_err("it lacks rows")).contains("an earlier release"));
}
