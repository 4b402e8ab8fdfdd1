//! Reads files that people write, such as user lists, certificates, keys and configurations.
//!
//! Editors and shells save such files in various encodings and with various line endings, which
//! this module normalizes. [`read`] and [`decode`] handle a small file all at once, and [`Lines`]
//! streams a file of any length.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

/// The byte order mark in UTF-8. In files concatenated with `cat`, it also appears at the start of
/// later lines.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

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
/// Fails in the same cases as [`read`], but the error does not include the path.
pub fn read_decoded(path: &Path) -> io::Result<Vec<u8>> {
    bytes_of(path).map(|bytes| decode(&bytes))
}

fn bytes_of(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_BYTES {
        let why = "it has more than 64 MiB: name another file";
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Normalizes a file's contents by removing byte order marks and converting all line endings to
/// `\n`. UTF-16 and UTF-32 are converted to UTF-8, and all other bytes are left unchanged.
pub fn decode(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len());
    Encoding::of(bytes).decode(bytes, true, &mut text);
    let mut plain = Vec::with_capacity(text.len());
    let mut is_after_cr = false;
    for line in text.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
        if !(is_after_cr && line == b"\n") {
            let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
            plain.extend(line.iter().map(|byte| if *byte == b'\r' { b'\n' } else { *byte }));
        }
        is_after_cr = line.ends_with(b"\r");
    }
    plain
}

/// The character encoding of a file.
#[derive(Clone, Copy)]
enum Encoding {
    /// UTF-8 or any other byte-based encoding.
    Bytes,
    Utf16(fn([u8; 2]) -> u16),
    Utf32(fn([u8; 4]) -> u32),
}

impl Encoding {
    /// The number of bytes that [`of`](Self::of) looks at.
    const DETECTION_BYTES: usize = 4;

    /// Detects the encoding from a byte order mark. Without one, UTF-16 is recognized if the text
    /// starts with two Latin characters, because each of them includes a zero byte.
    fn of(beginning: &[u8]) -> Self {
        match beginning {
            [0xff, 0xfe, 0, 0, ..] => Encoding::Utf32(u32::from_le_bytes),
            [0, 0, 0xfe, 0xff, ..] => Encoding::Utf32(u32::from_be_bytes),
            [0xff, 0xfe, ..] | [1..=0xff, 0, 1..=0xff, 0, ..] => {
                Encoding::Utf16(u16::from_le_bytes)
            }
            [0xfe, 0xff, ..] | [0, 1..=0xff, 0, 1..=0xff, ..] => {
                Encoding::Utf16(u16::from_be_bytes)
            }
            _ => Encoding::Bytes,
        }
    }

    /// Appends `bytes` to `text` as UTF-8, and returns the number of bytes consumed. An incomplete
    /// character at the end is left for the next call, unless `is_end` is set.
    fn decode(self, bytes: &[u8], is_end: bool, text: &mut Vec<u8>) -> usize {
        let (decoded, used): (String, _) = match self {
            Encoding::Bytes => {
                text.extend_from_slice(bytes);
                return bytes.len();
            }
            Encoding::Utf16(unit) => {
                let mut units: Vec<_> = bytes.as_chunks().0.iter().copied().map(unit).collect();

                // Leave a trailing high surrogate for the next call, which will have its partner.
                units.pop_if(|last| !is_end && (0xd800..0xdc00).contains(last));
                (String::from_utf16_lossy(&units), units.len() * 2)
            }
            Encoding::Utf32(unit) => {
                let units = bytes.as_chunks().0;
                let character =
                    |at| char::from_u32(unit(at)).unwrap_or(char::REPLACEMENT_CHARACTER);
                (units.iter().copied().map(character).collect(), units.len() * 4)
            }
        };
        text.extend_from_slice(decoded.as_bytes());
        used
    }
}

/// Reads lines incrementally and normalizes them like [`decode`], with two differences:
///
/// - Lines have a length limit.
/// - A carriage return without a line feed ends a line only if the first lines of the text end that
///   way. Otherwise it may be part of a value, and is kept.
pub struct Lines<R> {
    input: R,
    max_bytes: usize,
    /// `None` until the first bytes have been read.
    encoding: Option<Encoding>,
    /// Bytes that have not been decoded yet: the start of the input, or an incomplete character.
    raw: Vec<u8>,
    /// Decoded text. The next line begins at `start`.
    text: Vec<u8>,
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
            encoding: None,
            raw: Vec::new(),
            text: Vec::new(),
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
    /// Returns any error from the input, or [`ErrorKind::FileTooLarge`] if the line is too long.
    pub fn next_line(&mut self) -> io::Result<Option<&[u8]>> {
        let mut searched = 0;
        let (length, length_with_ending) = loop {
            // Skip the line feed of a CRLF whose carriage return ended the previous line.
            if self.start < self.text.len() && std::mem::take(&mut self.is_after_cr) {
                self.start += usize::from(self.text[self.start] == b'\n');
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
        self.is_after_cr = raw_line.ends_with(b"\r");
        let line = raw_line[..length].strip_suffix(b"\r").unwrap_or(&raw_line[..length]);
        Ok(Some(line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)))
    }

    /// Returns the length of the next line if its ending has been read. The first `searched` bytes
    /// are known to contain no line ending.
    fn find_end(&mut self, searched: usize) -> Option<usize> {
        let rest = &self.text[self.start + searched..];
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
        self.text.drain(..std::mem::take(&mut self.start));
        let before = self.text.len();
        let available = loop {
            match self.input.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                filled => break filled?.len().min(self.max_bytes) as u64,
            }
        };
        self.position += (&mut self.input).take(available).read_to_end(&mut self.raw)? as u64;
        let is_end = available == 0;

        // Detect the encoding as soon as there are enough bytes, or earlier if waiting for more
        // would delay a complete line.
        if is_end || self.raw.len() >= Encoding::DETECTION_BYTES || self.raw.contains(&b'\n') {
            self.encoding.get_or_insert_with(|| Encoding::of(&self.raw));
        }
        if let Some(encoding) = self.encoding {
            let used = encoding.decode(&self.raw, is_end, &mut self.text);
            self.raw.drain(..used);
        }
        Ok(!is_end || self.text.len() > before)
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
            for text in [&text, &marked] {
                forms.push(text.clone().into_bytes());
                forms.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
                forms.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
            }
            forms.push(marked.chars().map(u32::from).flat_map(u32::to_le_bytes).collect());
            forms.push(marked.chars().map(u32::from).flat_map(u32::to_be_bytes).collect());
        }
        forms.push(format!("\u{feff}{}", text.replacen('\n', "\n\u{feff}", 1)).into_bytes());
        forms
    }

    #[test]
    fn encodings_and_line_ends_make_no_difference() {
        let text = "a:ü \n\n😀b\n";
        for saved in saved_forms(text) {
            assert_eq!(decode(&saved), text.as_bytes(), "{saved:?}");
        }
        assert_eq!(decode(b"a:\xfc"), b"a:\xfc", "a password is bytes");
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
        assert_eq!(lines(&b"a\rb\xff\0\nc\rd\r\n"[..]).unwrap(), [&b"a\rb\xff\0"[..], b"c\rd"]);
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
