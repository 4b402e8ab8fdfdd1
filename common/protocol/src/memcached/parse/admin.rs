//! Parses the administrative commands of memcached's text protocol, such as `stats` and `shutdown`.
//!
//! `parse_line` calls these methods after it has read the command name. Each one removes the line
//! from the input. The upper-case constants are reply lines.

use bytes::Buf as _;
use model::request::{List, ListFormat, Request};

use super::block::Line;
use super::rest::LineParser;
use crate::memcached::list;
use crate::memcached::texts::{
    BAD_CLASS, BAD_FORMAT, BAD_LINE, BAD_SLAB, END, ERROR, MEMORY_FIXED, MEMORY_TOO_SMALL,
    NO_REASSIGNMENT, NO_WATCH, OK,
};
use crate::memcached::tokens::{Arguments, Tokens, parse_signed, unsigned};

impl LineParser<'_> {
    /// `verbosity <level> [noreply]`
    pub(super) fn verbosity(&mut self) -> Request {
        let arguments: Arguments<1> = self.arguments();
        if !(1..=2).contains(&arguments.count) {
            return self.refuse(ERROR, false);
        }
        let noreply = arguments.noreply;
        let Some(level) = unsigned(&self.line()[arguments.arg(0)]) else {
            return self.refuse(BAD_FORMAT, noreply);
        };
        self.consume_line(Request::Verbosity {
            level: Some(level.try_into().unwrap_or(u8::MAX)),
            noreply,
        })
    }

    /// `stats [what]`
    pub(super) fn stats(&mut self) -> Request {
        let arguments: Arguments<3> = self.arguments();
        if &self.line()[arguments.arg(0)] == b"cachedump" {
            return self.cachedump(&arguments);
        }
        let mut what = self.args_start..self.args_start;
        let mut words = Tokens::new(self.line(), self.args_start);
        if let Some(first) = words.next() {
            what = first.start..words.last().unwrap_or(first).end;
        }
        Request::Stats { what: self.take_range(what) }
    }

    /// `stats cachedump <class> <count>`. All items are in class 1.
    fn cachedump(&mut self, arguments: &Arguments<3>) -> Request {
        let number = |index| unsigned(&self.line()[arguments.arg(index)]);
        let reply = match (arguments.count, number(1), number(2)) {
            (..3, ..) => BAD_LINE,
            (_, None, _) | (_, _, None) => BAD_FORMAT,
            (_, Some(64..), _) => BAD_SLAB,
            (_, Some(1), Some(count)) => {
                let count = u32::try_from(count).ok().filter(|count| *count > 0);
                let all = list::all(ListFormat::Cachedump);
                let list = List { count: count.unwrap_or(all.count), ..all };
                return self.consume_line(Request::List(list));
            }
            _ => END,
        };
        self.refuse(reply, false)
    }

    /// `config get cluster`
    pub(super) fn config(&mut self) -> Request {
        let arguments: Arguments<2> = self.arguments();
        let line = self.line();
        let words = (&line[arguments.arg(0)], &line[arguments.arg(1)]);
        if arguments.count != 2 || words != (b"get", b"cluster") {
            return self.refuse(ERROR, false);
        }
        self.consume_line(Request::Discover { elasticache: true })
    }

    /// `get-servers`
    pub(super) fn get_servers(&mut self) -> Request {
        if Tokens::new(self.line(), self.args_start).next().is_some() {
            return self.refuse(ERROR, false);
        }
        self.consume_line(Request::Discover { elasticache: false })
    }

    /// Parses `lru_crawler metadump|mgdump all|hash`, or a command that tunes the crawler.
    pub(super) fn lru_crawler(&mut self) -> Request {
        let arguments: Arguments<2> = self.arguments();
        let line = self.line();
        let form = match &line[arguments.arg(0)] {
            b"metadump" => Some(ListFormat::Metadump),
            b"mgdump" => Some(ListFormat::Mgdump),
            _ => None,
        };
        let is_all = matches!(&line[arguments.arg(1)], b"all" | b"hash");
        match form {
            Some(form) if is_all && arguments.count == 2 => {
                self.consume_line(Request::List(list::all(form)))
            }
            _ => self.tuning(b"lru_crawler"),
        }
    }

    /// `shutdown [graceful]`
    pub(super) fn shutdown(&mut self) -> Line {
        let arguments: Arguments<1> = self.arguments();
        let is_graceful = &self.line()[arguments.arg(0)] == b"graceful";
        self.input.advance(self.line_bytes);
        Line::Shutdown { is_valid: arguments.count == usize::from(is_graceful) }
    }

    /// Parses commands that tune memcached's memory and threads. They have no effect on this store,
    /// and some are refused with memcached's own error messages.
    pub(super) fn tuning(&mut self, command: &[u8]) -> Request {
        let arguments: Arguments<5> = self.arguments();
        let line = self.line();
        let word = |index: usize| &line[arguments.arg(index)];
        let count = arguments.count - usize::from(arguments.noreply);
        let is_number = |index| unsigned(word(index)).is_some();
        let numbered = |index, reply| if is_number(index) { reply } else { BAD_FORMAT };
        let reply = match (command, word(0), count) {
            (b"cache_memlimit", megabytes, 1) => match unsigned(megabytes) {
                None => ERROR,
                Some(..8) => MEMORY_TOO_SMALL,
                Some(_) => MEMORY_FIXED,
            },
            (b"lru_crawler", b"enable" | b"disable", 1) | (b"lru_crawler", b"crawl", 2) => OK,
            (b"lru_crawler", b"sleep" | b"tocrawl", 2) => numbered(1, OK),
            (b"lru_crawler", b"metadump" | b"mgdump", 2) => BAD_CLASS,
            (b"lru", b"tune", 5..) if (1..3).all(is_number) => OK,
            (b"lru", b"mode", 2..) if matches!(word(1), b"flat" | b"segmented") => OK,
            (b"lru", b"temp_ttl", 2..) if parse_signed(word(1)).is_some() => OK,
            (b"slabs", b"reassign", 3) => NO_REASSIGNMENT,
            (b"slabs", b"automove", 3..) if word(1) == b"ratio" => OK,
            (b"slabs", b"automove", 2..) => numbered(1, OK),
            (b"watch", ..) => NO_WATCH,
            _ => ERROR,
        };
        let silent = arguments.noreply && reply != ERROR;
        self.consume_line(Request::answered(reply, silent))
    }
}
