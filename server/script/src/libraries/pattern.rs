//! Lua patterns, as defined in section 5.4.1 of the Lua manual. Matching backtracks and can take
//! exponential time, so this matcher counts its steps.

use std::ops::Range;

use mlua::{MultiValue, Result, Value};

use crate::limits::{Limit, MAX_NESTING};
use crate::native::Native;

/// The same limit as in Lua.
const MAX_CAPTURES: usize = 32;

/// A capture of the match in progress. The numbers are byte offsets into the text.
#[derive(Clone, Copy)]
enum Capture {
    /// A capture whose `)` has not been reached yet.
    Open(usize),
    Closed(usize, usize),
    /// A position capture, `()`.
    Position(usize),
}

/// Matches one pattern against one text, for `string.find`, `match`, `gmatch` and `gsub`.
pub(super) struct Matcher<'a> {
    native: &'a Native<'a>,
    text: &'a [u8],
    pattern: &'a [u8],
    pub(super) is_anchored: bool,
    captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    /// Creates a matcher. Unless `may_anchor` is set, a leading `^` is an ordinary character.
    pub(super) fn new(
        native: &'a Native<'a>,
        text: &'a [u8],
        pattern: &'a [u8],
        may_anchor: bool,
    ) -> Self {
        // In Lua 5.1, a pattern ends at its first zero byte.
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        let is_anchored = may_anchor && pattern.starts_with(b"^");
        let pattern = &pattern[usize::from(is_anchored)..];
        Matcher { native, text, pattern, is_anchored, captures: Vec::new() }
    }

    /// Returns the first match that starts at or after `from`.
    pub(super) fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        for start in (from..=self.text.len()).take(if self.is_anchored { 1 } else { usize::MAX }) {
            if let Some(end) = self.match_at(start, self.pattern, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Discards the captures of the last match.
    pub(super) fn clear(&mut self) {
        self.captures.clear();
    }

    /// Returns the capture at `index` of the match `whole`. If the pattern has no captures, index 0
    /// is the entire match.
    pub(super) fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Value> {
        match self.captures.get(index) {
            None if index == 0 => self.native.new_string(&self.text[whole.clone()]),
            None => Err(self.native.error("invalid capture index")),
            Some(Capture::Open(_)) => Err(self.native.error("unfinished capture")),
            Some(&Capture::Closed(start, end)) => self.native.new_string(&self.text[start..end]),
            Some(&Capture::Position(at)) => Ok(Value::Number((at + 1) as f64)),
        }
    }

    /// Appends all captures to `results`, or `at_least` values if the pattern has fewer captures.
    pub(super) fn add_captures(
        &self,
        whole: &Range<usize>,
        at_least: usize,
        results: &mut MultiValue,
    ) -> Result<()> {
        for index in 0..self.captures.len().max(at_least) {
            results.push_back(self.capture(index, whole)?);
        }
        Ok(())
    }

    /// Matches `pattern` starting at `at`, and returns the end of the match. If there is no match,
    /// the captures are left unchanged.
    fn match_at(
        &mut self,
        mut at: usize,
        mut pattern: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if depth > MAX_NESTING {
            return Err(self.native.meter.abort(Limit::Nesting));
        }
        loop {
            self.native.spend(1)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok(Some(at).filter(|at| *at == self.text.len())),
                [b'(', b')', rest @ ..] => {
                    return self.open_capture(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open_capture(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close_capture(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(self.native.error("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => self.frontier(at, rest)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match self.split_class(pattern)? {
                    (class, [repeat @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        match self.repeat(at, class, *repeat, rest, depth)? {
                            Some(end) => return Ok(Some(end)),
                            // Continue with zero repetitions. That does not apply to `+`, which
                            // needs at least one, or to `-`, for which `repeat` has already tried
                            // it.
                            None => ((!matches!(repeat, b'+' | b'-')).then_some(at), rest),
                        }
                    }
                    (class, rest) => (self.class_matches_at(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(next) = next else { return Ok(None) };
            (at, pattern) = (next, rest);
        }
    }

    /// Tries each number of repetitions of `class`, followed by `rest`. Zero repetitions are tried
    /// here only for `-`.
    fn repeat(
        &mut self,
        at: usize,
        class: &[u8],
        repeat: u8,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut end = at;

        // `-` is lazy: it tries the fewest repetitions first.
        if repeat == b'-' {
            loop {
                let found = self.match_at(end, rest, depth + 1)?;
                if found.is_some() || !self.class_matches_at(end, class)? {
                    return Ok(found);
                }
                end += 1;
            }
        }

        // `?`, `*` and `+` are greedy: take as many bytes as possible, then backtrack one by one.
        while (repeat != b'?' || end == at) && self.class_matches_at(end, class)? {
            end += 1;
        }
        for end in (at + 1..=end).rev() {
            if let found @ Some(_) = self.match_at(end, rest, depth + 1)? {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Starts the capture `new` and matches `rest`. Removes the capture again if that fails.
    fn open_capture(
        &mut self,
        new: Capture,
        at: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(self.native.error("too many captures"));
        }
        self.captures.push(new);
        let found = self.match_at(at, rest, depth + 1)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    /// Ends the innermost open capture at `at` and matches `rest`. Reopens the capture if that
    /// fails.
    fn close_capture(&mut self, at: usize, rest: &[u8], depth: usize) -> Result<Option<usize>> {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, it)| match it {
            Capture::Open(start) => Some((index, *start)),
            Capture::Closed(..) | Capture::Position(_) => None,
        });
        let (index, start) =
            innermost.ok_or_else(|| self.native.error("invalid pattern capture"))?;
        self.captures[index] = Capture::Closed(start, at);
        let found = self.match_at(at, rest, depth + 1)?;
        if found.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(found)
    }

    /// Matches `%bxy`, a balanced pair of delimiters.
    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1_usize;
        for (position, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.native.spend(1)?;
            match *byte {
                byte if byte == close && unclosed == 1 => return Ok(Some(position + 1)),
                byte if byte == close => unclosed -= 1,
                byte if byte == open => unclosed += 1,
                _ => {}
            }
        }
        Ok(None)
    }

    /// Matches `%f[set]`, the boundary between a byte that is not in the set and a byte that is.
    fn frontier<'p>(&self, at: usize, pattern: &'p [u8]) -> Result<(Option<usize>, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return Err(self.native.error("missing '[' after '%f' in pattern"));
        }
        let (set, rest) = self.split_class(pattern)?;
        let is_in = |at: usize| is_in_class(self.text.get(at).copied().unwrap_or(0), set);
        Ok((Some(at).filter(|at| !is_in(at.wrapping_sub(1)) && is_in(*at)), rest))
    }

    /// Matches a back reference, `%1` to `%9`.
    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            None | Some(Capture::Open(_)) => Err(self.native.error("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(&Capture::Closed(start, end)) => {
                self.native.spend_bytes(end - start)?;
                Ok(self.text[at..].starts_with(&self.text[start..end]).then_some(at + end - start))
            }
        }
    }

    /// Splits off the first class of a pattern: `x`, `%x` or `[set]`.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8])> {
        let length = match pattern {
            [b'%'] => return Err(self.native.error("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', rest @ ..] => {
                // The first member of a set may be a literal `]`.
                let mut end = 1 + usize::from(rest.starts_with(b"^"));
                loop {
                    self.native.spend(1)?;
                    end += match pattern.get(end) {
                        None => return Err(self.native.error("malformed pattern (missing ']')")),
                        Some(b'%') => 2,
                        Some(_) => 1,
                    };
                    if pattern.get(end) == Some(&b']') {
                        break end + 1;
                    }
                }
            }
            _ => 1,
        };
        Ok(pattern.split_at(length))
    }

    fn class_matches_at(&self, at: usize, class: &[u8]) -> Result<bool> {
        self.native.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| is_in_class(*byte, class)))
    }
}

fn is_in_class(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => is_in_named_class(byte, *letter),
        [b'[', b'^', members @ .., b']'] => !is_in_set(byte, members),
        [b'[', members @ .., b']'] => is_in_set(byte, members),
        _ => class == [byte],
    }
}

fn is_in_set(byte: u8, mut members: &[u8]) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', letter, rest @ ..] => (is_in_named_class(byte, *letter), rest),
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

/// Returns whether `byte` matches a class such as `%a`. An uppercase letter negates the class, and
/// any other character matches itself.
fn is_in_named_class(byte: u8, letter: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == letter,
    };
    is_member != letter.is_ascii_uppercase()
}
