//! The input of `repl pub`: a file or standard input, whole or in lines.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, IsTerminal, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use clap::ArgMatches;
use serde::de::IgnoredAny;

use super::invalid::report_skipped;
use super::read_ahead::{self, Receiver};
use crate::cli::report::notice;
use crate::client::ClientError;
use crate::text::{self, TextError};

/// The limits of a batch.
pub(super) const BATCH_LINES_MAX: usize = 1_000;
pub(super) const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The largest `--message-bytes-max`.
pub(super) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;

pub(super) const LINES_ADVICE: &str = "To publish each line as a message, use --lines.";

pub(super) const TOO_LARGE: &str = "A message may have 64 KiB by default, and at most 1 MiB (--message-bytes-max).";

pub(super) fn open(matches: &ArgMatches) -> anyhow::Result<Box<dyn Read + Send>> {
    match matches.get_one::<PathBuf>("file").filter(|path| path.as_os_str() != "-") {
        Some(path) => open_file(path).with_context(|| format!("can't read {}", path.display())),
        None => {
            if io::stdin().is_terminal() {
                notice("pub", "type the message, and press Ctrl-D to end it");
            }
            Ok(Box::new(io::stdin()))
        }
    }
}

/// Opens a file. One with the byte-order mark of UTF-16 is decoded first, so that none of it is published if it is
/// malformed.
fn open_file(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    let mut file = BufReader::new(File::open(path)?);
    // Looking into a pipe would wait for its writer.
    if !file.get_ref().metadata()?.is_file() || text::strip_bom(file.fill_buf()?).is_ok() {
        return Ok(Box::new(file));
    }

    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(Box::new(Cursor::new(text::decode(&bytes)?)))
}

/// A line of the input.
pub(super) struct Line {
    /// Counted from 1.
    pub(super) number: u64,
    /// The line, or why it can't be used.
    pub(super) text: anyhow::Result<String>,
}

impl Line {
    pub(super) fn len(&self) -> usize {
        self.text.as_ref().map_or(0, String::len)
    }
}

/// Reads lines in a thread, since standard input can't be read asynchronously. Skips empty lines, and in JSON input
/// also lines that have only whitespace.
pub(super) fn read_lines(input: Box<dyn Read + Send>, is_text: bool, skips_invalid: bool) -> Receiver<Line> {
    let (lines, read) = read_ahead::channel();
    std::thread::spawn(move || {
        let mut input = BufReader::new(input);
        for number in 1.. {
            let text = match read_line(&mut input, skips_invalid) {
                Ok(bytes) if bytes.is_empty() => return,
                Ok(bytes) => match decode_line(&bytes, number == 1) {
                    Ok(text) if text.is_empty() || !is_text && text.trim().is_empty() => continue,
                    // A UTF-16 error is never skipped, since it means that the whole input has the wrong encoding.
                    Err(error) if skips_invalid && error.downcast_ref() != Some(&TextError::Utf16) => {
                        report_skipped(number, error);
                        continue;
                    }
                    text => text,
                },
                Err(error) => Err(anyhow!("can't read the input: {error}")),
            };

            let is_last = text.is_err();
            let line = Line { number, text };
            if !lines.send(line.len(), line) || is_last {
                return;
            }
        }
    });
    read
}

/// Returns at most [`BATCH_BYTES_MAX`] of the next line, and nothing at the end of the input.
fn read_line(input: &mut impl BufRead, discards_excess: bool) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.by_ref().take(BATCH_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
    if discards_excess && line.len() == BATCH_BYTES_MAX && !line.ends_with(b"\n") {
        input.skip_until(b'\n')?;
    }
    Ok(line)
}

fn decode_line(line: &[u8], is_first: bool) -> anyhow::Result<String> {
    ensure!(line.len() < BATCH_BYTES_MAX, ClientError::too_large(TOO_LARGE));
    let line = if is_first { text::strip_bom(line)? } else { line };
    let line = str::from_utf8(line).map_err(|_| TextError::Encoding)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads all of the input as one text, but stops once it is too large for a message.
pub(super) fn read_whole(input: impl Read, is_text: bool) -> anyhow::Result<String> {
    let mut text = Vec::new();
    input.take(MESSAGE_BYTES_MAX as u64 + 1).read_to_end(&mut text)?;
    if text.len() > MESSAGE_BYTES_MAX {
        let advice = if suits_lines(&text, is_text) { LINES_ADVICE } else { "Split it into several." };
        return Err(ClientError::too_large(&format!("{TOO_LARGE} {advice}")).into());
    }

    let text = str::from_utf8(text::strip_bom(&text)?).map_err(|_| TextError::Encoding)?;
    // The line break of an editor, of `echo` or of the Enter key is not part of the message.
    let line = text.strip_suffix('\n').map(|line| line.strip_suffix('\r').unwrap_or(line));
    Ok(line.unwrap_or(text).to_owned())
}

/// Whether to suggest `--lines`: the input has several lines, and the first one is a valid message.
pub(super) fn suits_lines(input: &[u8], is_text: bool) -> bool {
    let mut lines = input.trim_ascii().split(|byte| *byte == b'\n');
    let first = lines.next().and_then(|line| decode_line(line, true).ok());
    lines.next().is_some() && first.is_some_and(|line| is_text || serde_json::from_str::<IgnoredAny>(&line).is_ok())
}
