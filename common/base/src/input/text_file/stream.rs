//! Text of any length, line by line: dumps, lists of keys and scripts. They may come from a pipe.

use std::io::{self, BufRead, ErrorKind, Read as _};

use super::{BYTE_ORDER_MARK, Encoding};

/// Reads lines as [`decode`](super::decode) does, with two differences that keep values whole: a
/// carriage return alone ends a line only if the text begins with such lines, and a line has a limit.
pub struct Lines<R> {
    input: R,
    max_bytes: usize,
    /// Known after the first bytes.
    encoding: Option<Encoding>,
    /// Bytes that are not decoded yet: the first ones, or a part of a character.
    raw: Vec<u8>,
    /// Decoded text. The next line begins at `start`.
    text: Vec<u8>,
    start: usize,
    /// Whether a carriage return ends a line. Known after the first line end.
    ends_at_cr: Option<bool>,
    /// The last line ended at a carriage return, so a line feed may belong to it.
    is_after_cr: bool,
    position: u64,
}

impl<R: BufRead> Lines<R> {
    /// The lines of `input`, each shorter than `max_bytes`.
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

    /// How many bytes of the input have been read.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The next line without its end, or `None` after the last. It waits for no more input than it
    /// needs.
    ///
    /// # Errors
    /// Those of the input, or [`ErrorKind::FileTooLarge`] for a line that is too long.
    pub fn next_line(&mut self) -> io::Result<Option<&[u8]>> {
        let mut searched = 0;
        let (length, with_end) = loop {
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
        let whole = &self.text[self.start..][..with_end];
        self.start += with_end;
        self.is_after_cr = whole.ends_with(b"\r");
        let line = whole[..length].strip_suffix(b"\r").unwrap_or(&whole[..length]);
        Ok(Some(line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)))
    }

    /// The length of the next line, if its end was read. The first `searched` bytes have none.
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

    /// Decodes the next piece of the input. Returns `false` at its end.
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
        if is_end || self.raw.len() >= Encoding::TELLING_BYTES || self.raw.contains(&b'\n') {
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

    use super::super::tests::saved_forms;
    use super::*;

    fn lines(input: impl BufRead) -> io::Result<Vec<Vec<u8>>> {
        let (mut lines, mut all) = (Lines::new(input, 1000), Vec::new());
        while let Some(line) = lines.next_line()? {
            all.push(line.to_vec());
        }
        Ok(all)
    }

    #[test]
    fn every_form_gives_the_same_lines_in_pieces_of_any_size() {
        let wanted = ["ab:ü ", "", "😀b"].map(str::as_bytes);
        for saved in ["ab:ü \n\n😀b\n", "ab:ü \n\n😀b"].into_iter().flat_map(saved_forms) {
            for piece in [1, 2, 3, 5, 7, 4096] {
                let read = lines(BufReader::with_capacity(piece, &saved[..])).unwrap();
                assert_eq!(read, wanted, "{saved:?} in pieces of {piece}");
            }
        }
    }

    #[test]
    fn bytes_within_a_line_stay() {
        assert_eq!(lines(&b"a\rb\xff\0\nc\rd\r\n"[..]).unwrap(), [&b"a\rb\xff\0"[..], b"c\rd"]);
        assert_eq!(lines(&b"a"[..]).unwrap(), [b"a"]);
        assert!(lines(&b""[..]).unwrap().is_empty());
    }

    #[test]
    fn a_line_without_an_end_is_refused() {
        let error = lines(BufReader::new(io::repeat(b'x'))).unwrap_err();
        assert_eq!(error.to_string(), "it is longer than 1000 bytes");
    }

    #[test]
    fn a_line_does_not_wait_for_the_next() {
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
