//! Parses replies into a structure that can be compared.

use std::fmt;

/// Each byte is the character with its number, so that any bytes can be compared and shown.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Reply {
    /// Its first line, such as `+OK`, `:1`, `$5` or `*2`.
    pub(super) line: String,
    /// The content of a bulk or verbatim string.
    pub(super) content: String,
    /// The parts of an array or a set. The names and values of a map take turns.
    pub(super) parts: Vec<Reply>,
}

impl Reply {
    /// Takes a reply from the start of `bytes`.
    pub(super) fn take(bytes: &mut &[u8]) -> Reply {
        let line = take_line(bytes, bytes.iter().position(|byte| *byte == b'\r').unwrap());
        let mut content = String::new();
        let mut parts = Vec::new();
        match (&line[..1], line[1..].parse::<usize>()) {
            ("$" | "=", Ok(length)) => content = take_line(bytes, length),
            ("*" | "~", Ok(count)) => parts.extend((0..count).map(|_| Reply::take(bytes))),
            ("%", Ok(count)) => parts.extend((0..2 * count).map(|_| Reply::take(bytes))),
            _ => {}
        }
        Reply { line, content, parts }
    }

    pub(super) fn is_error(&self) -> bool {
        self.line.starts_with('-')
    }

    pub(super) fn integer(&self) -> Option<i64> {
        self.line.strip_prefix(':')?.parse().ok()
    }

    /// Its parts in groups of `width`, sorted.
    pub(super) fn sorted(&self, width: usize) -> Vec<&[Reply]> {
        let mut groups: Vec<_> = self.parts.chunks(width).collect();
        groups.sort();
        groups
    }

    /// Whether both have the same types and numbers of parts. Errors and nils must be equal.
    pub(super) fn has_shape_of(&self, other: &Reply) -> bool {
        let is_value = |it: &Reply| it.line.starts_with(['$', ':', ',']) && it.line != "$-1";
        if is_value(self) && is_value(other) {
            return self.line[..1] == other.line[..1];
        }
        let mut parts = self.parts.iter().zip(&other.parts);
        self.line == other.line && parts.all(|(one, other)| one.has_shape_of(other))
    }
}

fn take_line(bytes: &mut &[u8], length: usize) -> String {
    let line = bytes.split_off(..length + 2).unwrap();
    line[..length].iter().copied().map(char::from).collect()
}

impl fmt::Display for Reply {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.line)?;
        if !self.content.is_empty() {
            write!(out, " {:?}", self.content)?;
        }
        if !self.parts.is_empty() {
            write!(
                out,
                " [{}]",
                Vec::from_iter(self.parts.iter().map(Reply::to_string)).join(", ")
            )?;
        }
        Ok(())
    }
}
