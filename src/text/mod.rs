//! Reads user-supplied text, allowing for the quirks of editors, spreadsheets and shells.
//!
//! All files that people write are read here. They are UTF-8, unless a byte-order mark says that they are UTF-16, as
//! Notepad and `PowerShell` may save them. An encoding is never guessed. Secrets and keys may be binary, so they are never
//! transcoded: UTF-16 is refused, since its bytes would otherwise be accepted as a secret that differs from the intended one.

mod input;
mod pasted;
mod public;
mod secret_url;

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use thiserror::Error;

pub use self::input::Input;
pub(crate) use self::input::is_file_name;
pub(crate) use self::pasted::{Debris, Lookalike};
pub(crate) use self::public::{Placeholders, PublicText};
pub(crate) use self::secret_url::SecretUrl;

/// What is shown in place of a secret.
pub(crate) const HIDDEN: &str = "***";

/// The size limit keeps a wrong path from exhausting memory. It leaves room for a CA bundle of a few hundred kilobytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum TextError {
    #[error("the text is UTF-16: save it as UTF-8")]
    Utf16,
    #[error("the text is not valid UTF-8")]
    Encoding,
    #[error("the text has the byte-order mark of UTF-16, but is cut off or not valid UTF-16")]
    BrokenUtf16,
    #[error("the file is empty")]
    Empty,
    #[error("the file is larger than {FILE_BYTES_MAX} bytes: is it the right file?")]
    TooLong,
    #[error(
        "there is no such file. Its name is hidden, since it may be a secret: this takes the name of a file, not the secret \
         itself. A node takes that from a variable without `_FILE`"
    )]
    NoFileName,
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        let is_long = error == TextError::TooLong;
        Self::new(if is_long { ErrorKind::FileTooLarge } else { ErrorKind::InvalidData }, error)
    }
}

/// Removes the byte-order mark of UTF-8.
///
/// # Errors
/// The text has the byte-order mark of UTF-16.
pub(crate) fn strip_bom(text: &[u8]) -> Result<&[u8], TextError> {
    match Encoding::for_bom(text) {
        None => Ok(text),
        Some((encoding, mark_bytes)) if encoding == UTF_8 => Ok(text.split_at(mark_bytes).1),
        Some(_) => Err(TextError::Utf16),
    }
}

/// Reads a secret or a key, which may be binary. Does blocking I/O.
///
/// # Errors
/// The file can't be read, is UTF-16, or is too long ([`ErrorKind::FileTooLarge`]).
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    Ok(strip_bom(&read_bounded(path)?)?.to_vec())
}

/// Reads a text file. Does blocking I/O.
///
/// # Errors
/// The file can't be read, is malformed in its encoding, or is too long ([`ErrorKind::FileTooLarge`]).
pub(crate) fn read_to_string(path: &Path) -> io::Result<String> {
    Ok(decode(&read_bounded(path)?)?)
}

/// Decodes UTF-8, or the encoding that a byte-order mark names.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, TextError> {
    match UTF_8.decode(bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (_, encoding, true) if encoding == UTF_8 => Err(TextError::Encoding),
        (_, _, true) => Err(TextError::BrokenUtf16),
    }
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX { Err(TextError::TooLong.into()) } else { Ok(bytes) }
}

/// Removes whitespace and a pair of quotes around a value. `docker run --env-file` leaves the quotes of an `.env` file, a
/// shell that reads one with CRLF leaves the CR, and `$(cat FILE)` leaves a byte-order mark.
pub(crate) fn unquoted(value: &str) -> &str {
    let inner = without_outer_quotes(value);
    // In a list such as `"a","b"`, the first and the last quote are not a pair.
    if inner.contains(['"', '\'']) { trimmed(value) } else { inner }
}

/// Like [`unquoted`], but removes the outer quotes even if there are more quotes inside.
pub(crate) fn without_outer_quotes(value: &str) -> &str {
    let value = trimmed(value);
    ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote)).unwrap_or(value)
}

fn trimmed(value: &str) -> &str {
    value.trim_start_matches('\u{feff}').trim()
}

/// Removes the indentation that YAML or a script leaves in PEM.
pub(crate) fn unindented(text: &[u8]) -> Vec<u8> {
    text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_start).collect::<Vec<_>>().join(&b'\n')
}

/// An error and its causes, on one line.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temp_file(content: &[u8]) -> tempfile::TempPath {
        let file = tempfile::NamedTempFile::new().expect("a temporary file").into_temp_path();
        std::fs::write(&file, content).expect("written");
        file
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_a_text() {
        assert_eq!(strip_bom("\u{feff}Zoë\r\n".as_bytes()), Ok("Zoë\r\n".as_bytes()));
        assert_eq!(strip_bom(b""), Ok(&b""[..]));
        // Only the first U+FEFF is a byte-order mark. The second is part of the text.
        assert_eq!(strip_bom("\u{feff}\u{feff}".as_bytes()), Ok("\u{feff}".as_bytes()));
        let file = temp_file("\u{feff}a".as_bytes());
        assert_eq!((read(&file).expect("read"), read_to_string(&file).expect("read")), (b"a".to_vec(), "a".to_owned()));
    }

    #[test]
    fn utf_16_is_decoded_in_a_text_file_and_refused_in_a_secret() {
        for content in [b"\xff\xfe\xeb\0\r\0\n\0", b"\xfe\xff\0\xeb\0\r\0\n"] {
            let file = temp_file(content);
            assert_eq!(read_to_string(&file).expect("read"), "ë\r\n");
            assert!(read(&file).expect_err("UTF-16").to_string().contains("UTF-16"));
        }
    }

    #[test]
    fn an_encoding_is_never_guessed() {
        for secret in [&b"\xff\x01\x02"[..], b"\x00\x01", &[0; 32], b"a\0b\0c\0"] {
            assert_eq!(read(&temp_file(secret)).expect("read"), secret);
        }
        let latin_1 = read_to_string(&temp_file(b"Zo\xeb"));
        assert_eq!(latin_1.expect_err("malformed").to_string(), "the text is not valid UTF-8");
    }

    #[test]
    fn an_empty_file_is_reported() {
        for text in ["", "\u{feff}", " \r\n"] {
            let file = temp_file(text.as_bytes());
            assert_eq!(Input::file(&*file).read_non_empty().expect_err("empty").to_string(), "the file is empty");
            read(&file).expect("it may be empty");
        }
    }

    #[test]
    fn reading_an_endless_file_stops_at_the_size_limit() {
        assert_eq!(read(Path::new("/dev/zero")).expect_err("it has no end").kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn quotes_around_a_value_are_removed() {
        for (value, expected) in [
            ("\"a b\"", "a b"),
            ("'a'\r", "a"),
            ("\u{feff}a\r", "a"),
            ("\"\"", ""),
            ("\"", "\""),
            ("\"a'", "\"a'"),
            ("\"a\",\"b\"", "\"a\",\"b\""),
            ("a\"b\"", "a\"b\""),
        ] {
            assert_eq!(unquoted(value), expected, "{value}");
        }
    }
}
