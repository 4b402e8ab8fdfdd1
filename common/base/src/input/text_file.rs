//! Reads files that people write, such as user lists, certificates, keys and configurations.
//!
//! A file is UTF-8, or UTF-16 with a byte order mark, and may have any kind of line ending.
//! [`read_decoded`] and [`decode`] handle a small file all at once, and [`Lines`] streams a file of
//! any length.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// In files concatenated with `cat`, the byte order mark also appears at the start of later lines.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The maximum file size. Only certificate revocation lists come close to it.
const MAX_BYTES: u64 = 64 * 1024 * 1024;

/// The reason why a file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct FileError {
    path: PathBuf,
    why: String,
}

impl FileError {
    /// Creates an error for `path`. `why` must not quote the file's contents, which may be secret.
    pub fn new(path: &Path, why: impl Into<String>) -> Self {
        FileError { path: path.to_owned(), why: why.into() }
    }

    /// Appends what the user should do about the error.
    pub(crate) fn with_advice(self, advice: &str) -> Self {
        FileError { why: format!("{}; {advice}", self.why), ..self }
    }
}

/// Reads an entire file.
///
/// # Errors
/// Fails if the file cannot be read or is larger than 64 MiB.
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    bytes_of(path).map_err(|error| FileError::new(path, error.to_string()))
}

/// Reads an entire file and [decodes](decode) it.
///
/// # Errors
/// Fails in the same cases as [`read`] and [`decode`]. The error does not include the path.
pub fn read_decoded(path: &Path) -> io::Result<String> {
    decode(&bytes_of(path)?)
}

fn bytes_of(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_BYTES {
        let why = "it has more than 64 MiB: name another file";
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Decodes a file's contents, removes byte order marks, and converts all line endings to `\n`.
///
/// # Errors
/// Fails with [`ErrorKind::InvalidData`] if the contents are not in a supported encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed || starts_with_padding(&text) {
        return Err(not_utf8());
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Ok(text.split_inclusive('\n').map(|line| line.trim_prefix(BYTE_ORDER_MARK)).collect())
}

/// Returns whether one of the first two bytes is zero. UTF-32, and UTF-16 without a byte order
/// mark, may decode without an error, but their padding then remains in the text.
fn starts_with_padding(text: &str) -> bool {
    text.bytes().take(2).any(|byte| byte == 0)
}

fn not_utf8() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it is not UTF-8 text: save it as UTF-8")
}

/// Reads lines incrementally and normalizes them like [`decode`], with two differences:
///
/// - Lines have a length limit.
/// - A carriage return without a line feed ends a line only if the first lines of the text end that
///   way. Otherwise it may be part of a value, and is kept.
pub struct Lines<R> {
    input: R,
    max_bytes: usize,
    decoder: Decoder,
    /// The decoder's last result, or `None` once it has decoded the entire input.
    decoded: Option<DecoderResult>,
    /// Decoded text. The next line begins at `start`.
    text: String,
    start: usize,
    /// Whether a lone carriage return ends a line. `None` until the first line ending has been
    /// seen.
    ends_at_cr: Option<bool>,
    /// Whether the last line ended with a carriage return, in which case a following line feed
    /// belongs to it.
    is_after_cr: bool,
    position: u64,
}

impl<R: BufRead> Lines<R> {
    /// Creates a reader for the lines of `input`, each of which must be shorter than `max_bytes`.
    pub fn new(input: R, max_bytes: usize) -> Self {
        Lines {
            input,
            max_bytes,
            decoder: UTF_8.new_decoder(),
            decoded: Some(DecoderResult::InputEmpty),
            text: String::new(),
            start: 0,
            ends_at_cr: None,
            is_after_cr: false,
            position: 0,
        }
    }

    /// Returns the number of input bytes read so far.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next line without its line ending, or `None` at the end of the input. This never
    /// waits for more input than the line needs.
    ///
    /// # Errors
    /// Returns any error from the input, [`ErrorKind::FileTooLarge`] if the line is too long, or
    /// [`ErrorKind::InvalidData`] if it cannot be decoded.
    pub fn next_line(&mut self) -> io::Result<Option<&[u8]>> {
        let mut searched = 0;
        let (length, length_with_ending) = loop {
            // Skip the line feed of a CRLF whose carriage return ended the previous line.
            if self.start < self.text.len() && std::mem::take(&mut self.is_after_cr) {
                self.start += usize::from(self.text[self.start..].starts_with('\n'));
            }
            let found = self.find_end(searched);
            searched = found.unwrap_or(self.text.len() - self.start);
            if searched >= self.max_bytes {
                let why = format!("it is longer than {} bytes", self.max_bytes);
                return Err(io::Error::new(ErrorKind::FileTooLarge, why));
            }
            match found {
                Some(length) => break (length, length + 1),
                None if self.read_more()? => {}
                None if searched == 0 => return Ok(None),
                None => break (searched, searched),
            }
        };
        let raw_line = &self.text[self.start..][..length_with_ending];
        self.start += length_with_ending;
        self.is_after_cr = raw_line.ends_with('\r');
        let line = raw_line[..length].trim_suffix('\r').trim_prefix(BYTE_ORDER_MARK);
        if starts_with_padding(line) { Err(not_utf8()) } else { Ok(Some(line.as_bytes())) }
    }

    /// Returns the length of the next line if its ending has been read. The first `searched` bytes
    /// are known to contain no line ending.
    fn find_end(&mut self, searched: usize) -> Option<usize> {
        let rest = &self.text.as_bytes()[self.start + searched..];
        if self.ends_at_cr.is_none() && memchr::memchr2(b'\r', b'\n', rest).is_some() {
            self.ends_at_cr = Some(!rest.contains(&b'\n'));
        }
        let end = match self.ends_at_cr? {
            true => memchr::memchr2(b'\r', b'\n', rest),
            false => memchr::memchr(b'\n', rest),
        };
        Some(searched + end?)
    }

    /// Reads and decodes the next chunk of the input. Returns `false` at the end of the input.
    fn read_more(&mut self) -> io::Result<bool> {
        match self.decoded {
            None => return Ok(false),
            // The lines before the malformed bytes have been returned by now.
            Some(DecoderResult::Malformed(..)) => return Err(not_utf8()),
            Some(DecoderResult::InputEmpty | DecoderResult::OutputFull) => {}
        }
        self.text.drain(..std::mem::take(&mut self.start));
        let chunk = match self.input.fill_buf() {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(true),
            filled => filled?,
        };
        let is_end = chunk.is_empty();
        let chunk = &chunk[..chunk.len().min(self.max_bytes)];
        let needed = self.decoder.max_utf8_buffer_length_without_replacement(chunk.len());
        self.text.reserve(needed.expect("a chunk is far smaller than the address space"));
        let (result, used) =
            self.decoder.decode_to_string_without_replacement(chunk, &mut self.text, is_end);
        self.input.consume(used);
        self.position += used as u64;
        self.decoded = Some(result).filter(|it| !is_end || *it != DecoderResult::InputEmpty);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    /// Returns `text` in every combination of encoding and line ending.
    fn saved_forms(text: &str) -> Vec<Vec<u8>> {
        let mut forms = Vec::new();
        for text in ["\n", "\r\n", "\r"].map(|end| text.replace('\n', end)) {
            let marked = format!("\u{feff}{text}");
            forms.push(marked.encode_utf16().flat_map(u16::to_le_bytes).collect());
            forms.push(marked.encode_utf16().flat_map(u16::to_be_bytes).collect());
            forms.extend([text, marked].map(String::into_bytes));
        }
        forms.push(format!("\u{feff}{}", text.replacen('\n', "\n\u{feff}", 1)).into_bytes());
        forms
    }

    #[test]
    fn encodings_and_line_ends_make_no_difference() {
        let text = "a:ü \n\n😀b\n";
        for saved in saved_forms(text) {
            assert_eq!(decode(&saved).unwrap(), text, "{saved:?}");
        }
    }

    #[test]
    fn other_encodings_are_rejected() {
        let latin1 = b"a:\xfc\n";
        let truncated = b"a:\xc3";
        let unmarked_utf16 = [&b"a\0\n\0"[..], b"\0a\0\n"];
        let utf32 = [&b"\xff\xfe\0\0a\0\0\0"[..], b"\0\0\xfe\xff\0\0\0a"];
        for saved in [[&latin1[..], truncated], unmarked_utf16, utf32].concat() {
            for error in [decode(saved).unwrap_err(), lines(saved).unwrap_err()] {
                assert!(error.to_string().ends_with("save it as UTF-8"), "{saved:?}");
            }
        }
    }

    #[test]
    fn next_line_fails_only_at_the_malformed_line() {
        let mut lines = Lines::new(&b"a\nb\xfc\nc\n"[..], 1000);
        assert_eq!(lines.next_line().unwrap(), Some(&b"a"[..]));
        assert_eq!(lines.next_line().unwrap_err().kind(), ErrorKind::InvalidData);
    }

    #[test]
    fn read_rejects_an_endless_file() {
        let error = read(Path::new("/dev/zero")).unwrap_err().to_string();
        assert_eq!(error, "/dev/zero: it has more than 64 MiB: name another file");
    }

    fn lines(input: impl BufRead) -> io::Result<Vec<Vec<u8>>> {
        let mut lines = Lines::new(input, 1000);
        let mut all = Vec::new();
        while let Some(line) = lines.next_line()? {
            all.push(line.to_vec());
        }
        Ok(all)
    }

    #[test]
    fn lines_are_independent_of_encoding_and_chunk_size() {
        let wanted = ["ab:ü ", "", "😀b"].map(str::as_bytes);
        for saved in ["ab:ü \n\n😀b\n", "ab:ü \n\n😀b"].into_iter().flat_map(saved_forms) {
            for piece in [1, 2, 3, 5, 7, 4096] {
                let read = lines(BufReader::with_capacity(piece, &saved[..])).unwrap();
                assert_eq!(read, wanted, "{saved:?} in pieces of {piece}");
            }
        }
    }

    #[test]
    fn lines_preserve_embedded_bytes() {
        assert_eq!(lines(&b"a\rb\0\nc\rd\r\n"[..]).unwrap(), [&b"a\rb\0"[..], b"c\rd"]);
        assert_eq!(lines(&b"a"[..]).unwrap(), [b"a"]);
        assert!(lines(&b""[..]).unwrap().is_empty());
    }

    #[test]
    fn next_line_rejects_an_endless_line() {
        let error = lines(BufReader::new(io::repeat(b'x'))).unwrap_err();
        assert_eq!(error.to_string(), "it is longer than 1000 bytes");
    }

    #[test]
    fn next_line_does_not_read_ahead() {
        struct Silent;
        impl io::Read for Silent {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                panic!("this would block")
            }
        }
        let mut lines = Lines::new(BufReader::new((&b"?\n"[..]).chain(Silent)), 1000);
        assert_eq!(lines.next_line().unwrap(), Some(&b"?"[..]));
    }
}
