//! `LCS`, which finds the longest common subsequence of two strings.
//!
//! The textbook algorithm fills a table with the length of that subsequence for every pair of
//! prefixes. Along a row, the length increases by 0 or 1, so one bit per cell is enough, and a
//! single addition computes 64 cells (Crochemore et al., "A fast and practical bit-vector algorithm
//! for the longest common subsequence problem", 2001). The largest table that Redis accepts takes
//! 512 MiB in Redis and about 16 MiB here.

use bytes::Bytes;

use super::strings::{expect_string, value_of};
use crate::commands::arguments::{is_keyword, number};
use crate::commands::category;
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::spec::{Spec, TWO_KEYS};

pub(crate) const COMMANDS: &[Spec] = &[Spec::read("lcs", -3, TWO_KEYS, lcs).acl(category::STRING)];

/// Redis's limit on the table size, including the row and column for the empty prefixes.
const MAX_CELLS: usize = 128 * 1024 * 1024;

/// Computing 64 cells, or a step back through the table, takes about as long as copying this many
/// bytes.
const BYTES_PER_STEP: usize = 32;

#[derive(Default)]
struct Options {
    wants_length: bool,
    wants_matches: bool,
    with_lengths: bool,
    min_match_length: i64,
}

impl Options {
    fn parse(args: &[Bytes]) -> Result<Options, Reply> {
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg {
                _ if is_keyword(arg, "len") => options.wants_length = true,
                _ if is_keyword(arg, "idx") => options.wants_matches = true,
                _ if is_keyword(arg, "withmatchlen") => options.with_lengths = true,
                _ if is_keyword(arg, "minmatchlen") => {
                    options.min_match_length = number(args.next().ok_or(SYNTAX_ERROR)?)?;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if options.wants_length && options.wants_matches {
            let text = "ERR If you want both the length and indexes, please just use IDX.";
            return Err(Reply::static_error(text));
        }
        Ok(options)
    }
}

/// A part of the subsequence that is contiguous in both strings.
struct Match {
    starts: [usize; 2],
    length: usize,
}

impl Match {
    fn reply(&self, with_length: bool) -> Reply {
        let ends = |start| Reply::Array([start, start + self.length - 1].map(Reply::count).into());
        let length = with_length.then(|| Reply::count(self.length));
        Reply::Array(self.starts.into_iter().map(ends).chain(length).collect())
    }
}

fn lcs(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    const NOT_A_STRING: Reply =
        Reply::static_error("ERR The specified keys must contain string values");
    const TOO_LONG: Reply = Reply::static_error(
        "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
    );
    let first = expect_string(draft.read(&args[1])).or(Err(NOT_A_STRING))?;
    let second = expect_string(draft.read(&args[2])).or(Err(NOT_A_STRING))?;
    let first = value_of(&first);
    let second = value_of(&second);
    let options = Options::parse(&args[3..])?;
    if (first.len() + 1).saturating_mul(second.len() + 1) > MAX_CELLS {
        return Err(TOO_LONG);
    }
    let steps = first.len() * second.len().div_ceil(64) + first.len() + second.len();
    draft.spend(steps.saturating_mul(BYTES_PER_STEP))?;
    let first = first.full_slice();
    let matches = matches(&first, &second.full_slice());
    let length = Reply::count(matches.iter().map(|it| it.length).sum::<usize>());
    if options.wants_length {
        return Ok(length);
    }
    if !options.wants_matches {
        let pieces = matches.iter().rev().flat_map(|it| &first[it.starts[0]..][..it.length]);
        return Ok(Reply::Bulk(pieces.copied().collect()));
    }
    let wanted = matches.iter().filter(|it| it.length as i64 >= options.min_match_length);
    let wanted = wanted.map(|it| draft.step().map(|()| it.reply(options.with_lengths)));
    let wanted = Reply::Array(wanted.collect::<Result<_, _>>()?);
    Ok(Reply::Map(vec![(Reply::bulk("matches"), wanted), (Reply::bulk("len"), length)]))
}

/// Builds the table, with a row for each byte of `first` and a bit for each byte of `second`. A bit
/// is set where the length increases.
fn build_table(first: &[u8], second: &[u8]) -> Vec<u8> {
    let row_bytes = second.len().div_ceil(8);
    let mut table = vec![0; first.len() * row_bytes];
    let mut carries = vec![false; first.len()];

    // Process 64 columns at a time. `carries` passes each row's carry on to the next strip, and
    // `match_masks` gives the columns in which each byte value occurs.
    for (strip, columns) in second.chunks(64).enumerate() {
        let mut match_masks = [0_u64; 256];
        columns
            .iter()
            .enumerate()
            .for_each(|(at, byte)| match_masks[usize::from(*byte)] |= 1 << at);
        let mut no_increase = u64::MAX;
        let width = columns.len().div_ceil(8);
        for ((byte, carry), row) in first.iter().zip(&mut carries).zip(table.chunks_mut(row_bytes))
        {
            let equal = match_masks[usize::from(*byte)];
            let sum =
                u128::from(no_increase) + u128::from(no_increase & equal) + u128::from(*carry);
            (no_increase, *carry) = (sum as u64 | no_increase & !equal, sum >> 64 != 0);
            row[8 * strip..][..width].copy_from_slice(&(!no_increase).to_le_bytes()[..width]);
        }
    }
    table
}

/// Returns the parts of the subsequence, from last to first. If there are several longest
/// subsequences, this picks the same one as Redis, by skipping a byte of `second` whenever that
/// does not shorten the result.
fn matches(first: &[u8], second: &[u8]) -> Vec<Match> {
    let table = build_table(first, second);
    let row_bytes = second.len().div_ceil(8);
    let mut matches: Vec<Match> = Vec::new();

    // Walk back from the last cell. `ends` holds the lengths of the two remaining prefixes.
    let mut ends = [first.len(), second.len()];
    while let [Some(row), Some(column)] = ends.map(|end| end.checked_sub(1)) {
        if first[row] == second[column] {
            let joined = matches.pop_if(|last| last.starts == ends).map_or(0, |last| last.length);
            ends = [row, column];
            matches.push(Match { starts: ends, length: joined + 1 });
        } else if table[row * row_bytes + column / 8] >> (column % 8) & 1 == 1 {
            ends[0] = row;
        } else {
            ends[1] = column;
        }
    }
    matches
}
