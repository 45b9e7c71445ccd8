//! Reading and reloading certificates.

pub(crate) mod ca;
mod client;
mod socket;

use std::fs;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use self::ca::{Files, TestCa};
use super::pem::Pem;
use super::reloadable::Reloadable;
use super::{Acceptor, MutualTls, TlsError};
use crate::text::Input;

fn acceptor(files: &Files) -> Result<Acceptor, TlsError> {
    Acceptor::new(Input::file(files.certificate.clone()), Input::file(files.key.clone()))
}

#[test]
fn errors_name_the_invalid_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let files = ca.issue(dir.path(), "good", &["localhost"]);
    assert!(acceptor(&files).is_ok());
    let other = ca.issue(dir.path(), "other", &["localhost"]);
    let expired = ca.issue_until(dir.path(), "expired", &["localhost"], 2001);
    let large = dir.path().join("large.pem");
    fs::write(&large, vec![b'x'; 2 * 1024 * 1024]).expect("written");

    let refused = |certificate: &Path, key: &Path| {
        let files = Files { certificate: certificate.to_owned(), key: key.to_owned() };
        acceptor(&files).expect_err("it can't be used").to_string().replace(&dir.path().display().to_string(), "")
    };
    assert_eq!(refused(Path::new("/nowhere.pem"), &files.key), "/nowhere.pem can't be read");
    assert_eq!(refused(&files.certificate, Path::new("/nowhere.key")), "/nowhere.key can't be read");
    assert_eq!(refused(&large, &files.key), "/large.pem is too large for a certificate or key");
    assert_eq!(refused(&files.key, &files.key), "/good.key has no valid certificate in PEM");
    assert_eq!(
        refused(&files.certificate, &files.certificate),
        "/good.crt has no valid private key in PEM (encrypted ones are not supported)"
    );
    assert_eq!(
        refused(&files.certificate, &other.key),
        "the key in /other.key doesn't match the certificate in /good.crt"
    );
    assert_eq!(
        refused(&expired.certificate, &expired.key),
        "the certificate in /expired.crt expired at 2001-01-01T00:00:00Z"
    );

    let text = fs::read_to_string(&files.certificate).expect("read");
    fs::write(&files.certificate, text.replace('A', "B")).expect("written");
    assert_eq!(refused(&files.certificate, &files.key), "/good.crt has no valid certificate in PEM");
}

#[test]
fn a_certificate_that_other_nodes_would_refuse_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let ours = TestCa::new();
    let theirs = TestCa::new();
    let ca = ours.write_certificate(dir.path(), "ours");
    let other = theirs.write_certificate(dir.path(), "theirs");
    let files = ours.issue(dir.path(), "node", &["node1.example", "10.0.0.1"]);
    let mutual_tls = |ca: &Path, host: &str| {
        let Files { certificate, key } = files.clone();
        MutualTls::new(Input::file(certificate), Input::file(key), Input::file(ca.to_owned()), host.to_owned())
    };

    for host in ["node1.example", "10.0.0.1"] {
        mutual_tls(&ca, host).expect("accepted");
    }
    for (ca, host) in [(&ca, "node2.example"), (&ca, "10.0.0.2"), (&other, "node1.example")] {
        let untrusted = mutual_tls(ca, host);
        assert!(matches!(untrusted, Err(TlsError::NotBelieved { .. })), "{host}: {untrusted:?}");
    }
    assert!(matches!(mutual_tls(&ca, "node_1!"), Err(TlsError::Host { .. })));
    let error = mutual_tls(&files.key, "10.0.0.1").expect_err("a key is not a CA certificate");
    assert!(matches!(error, TlsError::NoCertificate { path } if path == files.key));
}

#[test]
fn files_that_were_rejected_as_not_yet_valid_are_loaded_later_without_another_change() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, "old").expect("written");
    let is_valid = Arc::new(AtomicBool::new(true));
    let build = {
        let is_valid = Arc::clone(&is_valid);
        move |[file]: &[Pem; 1]| {
            let too_early = || TlsError::NotYetValid { path: file.path.clone(), from: jiff::Timestamp::MAX };
            is_valid.load(Ordering::Relaxed).then(|| file.text.clone()).ok_or_else(too_early)
        }
    };
    let value = Reloadable::new([Input::file(file.path())], Box::new(build)).expect("valid");

    is_valid.store(false, Ordering::Relaxed);
    value.reload().expect("unchanged files stay in use");
    fs::write(&file, "new").expect("written");
    for _ in 0..2 {
        value.reload().expect_err("each attempt reports the rejection");
        assert_eq!(value.current().trim_ascii(), b"old");
    }

    is_valid.store(true, Ordering::Relaxed);
    value.reload().expect("valid now");
    assert_eq!(value.current().trim_ascii(), b"new");
}

#[test]
fn a_key_from_a_pipe_stays_in_use_and_is_not_reported_as_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = TestCa::new().issue(dir.path(), "node", &["localhost"]);
    let (reader, mut writer) = io::pipe().expect("a pipe");
    writer.write_all(&fs::read(&files.key).expect("read")).expect("written");
    drop(writer);

    let key = format!("/dev/fd/{}", reader.as_raw_fd()).into();
    acceptor(&Files { key, ..files }).expect("valid").reload().expect("nothing is rejected");
}

#[test]
fn reloading_switches_to_a_new_certificate_only_once_its_matching_key_is_present() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = TestCa::new();
    let files = ca.issue_until(dir.path(), "node", &["localhost"], 2100);
    let acceptor = acceptor(&files).expect("valid files");
    let expires = || acceptor.expires().to_string();
    assert_eq!(expires(), "2100-01-01T00:00:00Z");

    let key = fs::read(&files.key).expect("read");
    ca.issue_until(dir.path(), "node", &["localhost"], 2050);
    let new_key = fs::read(&files.key).expect("read");
    fs::write(&files.key, key).expect("written");
    acceptor.reload().expect_err("another key");
    assert_eq!(expires(), "2100-01-01T00:00:00Z", "the key belongs to the old certificate");

    fs::remove_file(&files.key).expect("removed");
    acceptor.reload().expect_err("no key");
    assert_eq!(expires(), "2100-01-01T00:00:00Z", "there is no key");

    fs::write(&files.key, new_key).expect("written");
    acceptor.reload().expect("valid again");
    assert_eq!(expires(), "2050-01-01T00:00:00Z");
}
