//! Sends corrupted requests to a server and checks that no reply is matched to the wrong request.
//!
//! Each corrupted request is followed by a *probe*, which stores a number and reads it back. The
//! reply must contain that number. A corrupted request that announces a longer value may consume
//! probes, so a probe may get no reply, but never a wrong one.

use std::net::SocketAddr;

use super::{Dice, classic, damage, exchange, frame, meta};

const SET: u8 = 0x01;
/// Its answer has the key.
const GET_K: u8 = 0x0c;

/// Damaged requests on a connection.
pub(crate) const REQUESTS: usize = 200;

/// Sends what `seed` makes to `address`, and checks the answer. Returns the number of answered
/// probes.
pub(crate) fn play(seed: u64, address: SocketAddr) -> usize {
    let mut dice = Dice::new(seed);
    let is_binary = dice.below(3) == 0;
    let key = format!("probe-{}", seed % 64);
    let mut input = Vec::new();
    for number in 0..REQUESTS as u32 {
        // The probe comes first, as the first byte of a connection chooses the protocol.
        if is_binary {
            input.extend(frame(SET, &[0; 8], &key, &number.to_string(), 0, number));
            input.extend(frame(GET_K, b"", &key, "", 0, number));
            let opcode = match dice.below(0x26) as u8 {
                0x07 | 0x17 => GET_K, // instead of an end of the connection
                opcode => opcode,
            };
            let extras = vec![0; [0, 4, 8, 20][dice.below(4)]];
            input.extend(damage(&mut dice, &frame(opcode, &extras, "a", "5", 0, number)));
        } else {
            let probe =
                format!("\r\nms {key} 4 Op{number}\r\n{number:04}\r\nmg {key} v Op{number}\r\n");
            input.extend(probe.into_bytes());
            let line = if dice.below(2) == 0 { classic(&mut dice) } else { meta(&mut dice) };
            input.extend(damage(&mut dice, line.as_bytes()));
        }
    }
    let pieces: Vec<&[u8]> = input.chunks(1 + dice.below(input.len())).collect();
    let answer = exchange(address, &pieces);
    let checked =
        if is_binary { check_frames(&answer, key.as_bytes()) } else { check_lines(&answer) };
    checked.unwrap_or_else(|wrong| {
        panic!("seed {seed}: {wrong}\n{}\n{}", input.escape_ascii(), answer.escape_ascii())
    })
}

/// Each `HD Op7` must be followed by the value of probe 7, unless another connection has flushed it.
fn check_lines(answer: &[u8]) -> Result<usize, String> {
    let answer = String::from_utf8_lossy(answer);
    let mut next = 0;
    let found = answer.match_indices("HD Op").map(|(at, stored)| &answer[at + stored.len()..]);
    let mut answered = 0;
    for rest in found {
        let (number, rest) = rest.split_once("\r\n").ok_or("the answer ends early")?;
        let number: u32 = number.parse().map_err(|_| "a token that was never sent")?;
        let expected = format!("VA 4 Op{number}\r\n{number:04}\r\n");
        if number < next || !(rest.starts_with(&expected) || rest.starts_with("EN\r\n")) {
            return Err(format!("probe {number} is answered wrongly"));
        }
        (answered, next) = (answered + 1, number + 1);
    }
    Ok(answered)
}

/// The answer to a read of `key` must have the number that the request had, unless a damaged request
/// has swallowed the write before it.
fn check_frames(answer: &[u8], key: &[u8]) -> Result<usize, String> {
    let mut rest = answer;
    let mut answered = 0;
    let mut stored = None;
    while !rest.is_empty() {
        let header = rest.get(..24).filter(|header| header[0] == 0x81);
        let header = header.ok_or_else(|| format!("no frame at {}", answer.len() - rest.len()))?;
        let word = |at: usize| u32::from_be_bytes(header[at..at + 4].try_into().unwrap());
        let length = word(8) as usize;
        let number = word(12);
        let body = rest.get(24..24 + length).ok_or("the answer ends early")?;
        let is_well = header[6..8] == [0, 0];
        if is_well && header[1] == SET {
            stored = Some(number);
        }
        let is_hit = is_well && header[1] == GET_K && stored == Some(number);
        if is_hit && let Some(value) = body[4..].strip_prefix(key) {
            if value != number.to_string().as_bytes() {
                return Err(format!("probe {number} is answered wrongly"));
            }
            answered += 1;
        }
        rest = &rest[24 + length..];
    }
    Ok(answered)
}
