//! Reads user-supplied text, allowing for the quirks of editors, spreadsheets and shells.
//!
//! All files that people write are read here, and must be UTF-8. Notepad, Excel and `PowerShell` may add a byte-order
//! mark, which is removed. They may also save UTF-16, which is refused, since its bytes would otherwise be accepted as
//! a binary secret that differs from the intended one.

mod input;
mod pasted;
mod public;
mod secret_url;

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use thiserror::Error;

pub(crate) use self::input::{Input, is_file_name};
pub(crate) use self::pasted::{Debris, Lookalike};
pub(crate) use self::public::{Placeholders, PublicText};
pub(crate) use self::secret_url::SecretUrl;

/// What is shown in place of a secret.
pub(crate) const HIDDEN: &str = "***";

const BOM: &[u8] = b"\xef\xbb\xbf";

/// The size limit keeps a wrong path from exhausting memory. It leaves room for a CA bundle of a few hundred kilobytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum TextError {
    #[error("the text is UTF-16: save it as UTF-8")]
    Utf16,
    #[error("the text is not valid UTF-8")]
    Encoding,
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

/// Removes a byte-order mark.
///
/// # Errors
/// The text is UTF-16, with or without a BOM.
pub(crate) fn strip_bom(text: &[u8]) -> Result<&[u8], TextError> {
    match text {
        // Require an ASCII character after a UTF-16 BOM. The BOM alone would match one in 32,768 random secrets.
        [0xff, 0xfe, _, 0, ..] | [0xfe, 0xff, 0, _, ..] => Err(TextError::Utf16),
        // Without a BOM, require three ASCII characters in UTF-16, which a random secret is unlikely to match.
        [a, 0, b, 0, c, 0, ..] | [0, a, 0, b, 0, c, ..] if ![a, b, c].contains(&&0) => Err(TextError::Utf16),
        _ => Ok(text.strip_prefix(BOM).unwrap_or(text)),
    }
}

/// Reads a file, which may also be a binary secret. Does blocking I/O.
///
/// # Errors
/// It can't be read, is UTF-16, or is too long ([`ErrorKind::FileTooLarge`]).
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)?;
    if text.len() as u64 > FILE_BYTES_MAX { Err(TextError::TooLong.into()) } else { Ok(strip_bom(&text)?.to_vec()) }
}

/// Like [`read`], but returns a string.
///
/// # Errors
/// [`read`] fails, or the file is not UTF-8.
pub(crate) fn read_to_string(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|_| TextError::Encoding.into())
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
        assert_eq!(strip_bom("\u{feff}\u{feff}".as_bytes()), Ok(BOM));
        let file = temp_file("\u{feff}a".as_bytes());
        assert_eq!((read(&file).expect("read"), read_to_string(&file).expect("read")), (b"a".to_vec(), "a".to_owned()));
    }

    #[test]
    fn utf_16_is_detected_and_random_bytes_are_not_mistaken_for_it() {
        for text in [&b"\xff\xfea\0b\0"[..], b"\xfe\xff\0a\0b", b"a\0b\0c\0", b"\0a\0b\0c\x20\xac"] {
            assert_eq!(strip_bom(text), Err(TextError::Utf16));
            assert!(read(&temp_file(text)).expect_err("UTF-16").to_string().contains("UTF-16"));
        }
        for secret in [&b"\xff\xfe\x01\x02"[..], b"\xff\xfe", b"\x00\x01", &[0; 32], b"a\0b\0cd"] {
            assert_eq!(strip_bom(secret), Ok(secret));
        }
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
