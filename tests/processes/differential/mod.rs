//! Generates random requests to which a server and a real memcached must reply identically.
//!
//! The seed determines the bytes sent on a connection, valid or not, and how they are split into
//! pieces. Requests whose replies may differ are excluded: those listed in
//! `docs/reference/memcached-differences.md`, those that expose CAS tokens, and those that depend
//! on the current second. Numbers are therefore modified but never read, and expiry times are 0,
//! far in the future, or in the past.

pub(crate) mod mutated;

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use support::cluster::PATIENCE;
use support::dice::Dice;

const KEYS: &[&str] = &["a", "b", "c"];
const NUMBERS: &[&str] = &["n1", "n2"];
const TIMES: &[&str] = &["0", "0", "900", "-9"];
const NOREPLY: &[&str] = &["", "", "", " noreply"];

/// An opcode of the binary protocol.
const STAT: u8 = 0x10;

fn block(dice: &mut Dice) -> String {
    (0..dice.below(12)).map(|_| dice.pick(&["x", "y", "z", "\r\n"])).collect()
}

fn classic(dice: &mut Dice) -> String {
    let key = dice.pick(KEYS);
    let number = dice.pick(NUMBERS);
    let noreply = dice.pick(NOREPLY);
    let time = dice.pick(TIMES);
    match dice.below(10) {
        0..=2 => {
            let verb = dice.pick(&["set", "set", "add", "replace", "append", "prepend", "cas"]);
            let token = if verb == "cas" { " 1" } else { "" };
            let block = block(dice);
            format!("{verb} {key} 7 {time} {}{token}{noreply}\r\n{block}\r\n", block.len())
        }
        3 | 4 => format!("get {key}{}\r\n", dice.some(KEYS)),
        5 => format!("gat 900 {key}{}\r\n", dice.some(KEYS)),
        6 => format!("touch {key} {time}{noreply}\r\n"),
        7 => format!("set {number} 0 0 2\r\n5{}\r\n", dice.below(10)),
        8 => format!("{} {number} {}{noreply}\r\n", dice.pick(&["incr", "decr"]), dice.below(99)),
        _ => format!("delete {key}{noreply}\r\n"),
    }
}

fn meta(dice: &mut Dice) -> String {
    let key = dice.pick(KEYS);
    let number = dice.pick(NUMBERS);
    let mut common = dice.some(&["k", "O123", "P9", "L"]);
    if dice.below(12) == 0 {
        common += dice.pick(&[" z", " Tx", " k k", " \x7f"]);
    }
    match dice.below(5) {
        0 | 1 => format!(
            "mg {key}{}{common}\r\n",
            dice.some(&["v", "s", "f", "u", "q", "N900", "R50", "T900"])
        ),
        2 => {
            let mode = dice.pick(&["", "", " MS", " ME", " MA", " MP", " MR", " MX"]);
            let flags = dice.some(&["q", "F5", "T900", "C1"]);
            let block = block(dice);
            format!("ms {key} {}{flags}{mode}{common}\r\n{block}\r\n", block.len())
        }
        3 => format!("md {key}{}{common}\r\n", dice.some(&["q", "C1"])),
        _ => {
            let made = dice.pick(&["", " q", " N0", " N900 J13"]);
            let mode = dice.pick(&["", " MI", " MD", " M+", " M-", " MX"]);
            format!("ma {number}{}{made}{mode}{common}\r\n", dice.some(&["v", "D5", "C1", "T900"]))
        }
    }
}

/// Changes a byte or two. No digit comes in that would make a time of a second or two.
fn damage(dice: &mut Dice, request: &[u8]) -> Vec<u8> {
    const BYTES: &[u8] = b"  \t\r\n90-+x\x80";
    let mut bytes = request.to_vec();
    for _ in 0..=dice.below(2) {
        let at = dice.below(bytes.len());
        let byte = BYTES[dice.below(BYTES.len())];
        match dice.below(3) {
            0 => drop(bytes.remove(at)),
            1 => bytes.insert(at, byte),
            _ => bytes[at] = byte,
        }
    }
    bytes
}

/// The bytes from a client.
fn stream(dice: &mut Dice) -> Vec<u8> {
    let mut bytes = b"flush_all\r\n".to_vec();
    for _ in 0..1 + dice.below(25) {
        match dice.below(6) {
            0 => {
                let request = classic(dice);
                // memcached 1.6.18 takes the data after a bad line for commands.
                let (line, data) = request.split_once("\r\n").unwrap();
                bytes.extend(match (line.starts_with("gat "), data) {
                    (true, _) => request.as_bytes().to_vec(),
                    (false, "") => damage(dice, request.as_bytes()),
                    (false, data) => {
                        [line.as_bytes(), b"\r\n", &damage(dice, data.as_bytes())].concat()
                    }
                });
            }
            1 | 2 => bytes.extend(meta(dice).into_bytes()),
            _ => bytes.extend(classic(dice).into_bytes()),
        }
    }
    bytes
}

/// A request of the binary protocol.
pub(crate) fn frame(
    opcode: u8,
    extras: &[u8],
    key: &str,
    value: &str,
    cas: u64,
    opaque: u32,
) -> Vec<u8> {
    let body = extras.len() + key.len() + value.len();
    let mut bytes = vec![0x80, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0];
    bytes.extend((body as u32).to_be_bytes());
    bytes.extend(opaque.to_be_bytes());
    bytes.extend(cas.to_be_bytes());
    bytes.extend([extras, key.as_bytes(), value.as_bytes()].concat());
    bytes
}

/// Changes the length of a frame's key or extras. The length of the body stays: memcached would take
/// the rest for the next frame.
fn damage_header(dice: &mut Dice, frame: &mut [u8]) {
    frame[[3, 4][dice.below(2)]] = [0, 1, 4, 8, 0xff][dice.below(5)];
}

/// Frames of the binary protocol.
fn frames(dice: &mut Dice) -> Vec<u8> {
    let mut frames = Vec::new();
    let mut frame = |opcode: u8, extras: &[u8], key: &str, value: &str, cas: u64| {
        frames.push(frame(opcode, extras, key, value, cas, opcode.into()));
    };
    frame(0x08, b"", "", "", 0);
    for _ in 0..1 + dice.below(25) {
        let key = dice.pick(KEYS);
        let number = dice.pick(NUMBERS);
        let quiet = dice.below(3) == 0;
        let cas = u64::from(dice.below(5) == 0);
        match dice.below(9) {
            0 | 1 => frame([0x00, 0x09, 0x0c, 0x0d][dice.below(4)], b"", key, "", 0),
            2 => {
                let opcode = 1 + dice.below(3) as u8 + if quiet { 0x10 } else { 0 };
                frame(opcode, &[0, 0, 0, 5, 0, 0, 0, 0], key, &block(dice), cas);
            }
            3 => {
                let opcode = dice.below(2) as u8 + if quiet { 0x19 } else { 0x0e };
                frame(opcode, b"", key, "more", cas);
            }
            4 => frame(if quiet { 0x14 } else { 0x04 }, b"", key, "", cas),
            5 => {
                let mut extras = [0; 20];
                (extras[7], extras[15]) = (dice.below(9) as u8, 41);
                extras[16..].fill([0, 0xff][dice.below(2)]);
                frame(
                    5 + dice.below(2) as u8 + if quiet { 0x10 } else { 0 },
                    &extras,
                    number,
                    "",
                    0,
                );
            }
            6 => {
                let opcode = [0x1c, 0x1d, 0x1e, 0x23, 0x24][dice.below(5)];
                frame(opcode, &900_u32.to_be_bytes(), key, "", 0);
            }
            7 => frame(STAT, b"", dice.pick(&["reset", "sizes", "nobody"]), "", 0),
            // Noop, FlushQ, Verbosity, the list of SASL's methods, and an unknown opcode.
            _ => frame([0x0a, 0x0a, 0x18, 0x1b, 0x20, 0x70][dice.below(6)], b"", "", "", 0),
        }
    }
    let damaged = dice.below(3 * frames.len());
    // Without a key, `Stat` lists what differs.
    if let Some(frame) = frames.get_mut(damaged).filter(|frame| frame[1] != STAT) {
        damage_header(dice, frame);
    }
    frames.concat()
}

/// The frames of an answer without their cas tokens.
fn without_cas(mut answer: Vec<u8>) -> Vec<u8> {
    let mut at = 0;
    while let Some(header) = answer.get_mut(at..at + 24) {
        header[16..].fill(0);
        at += 24 + u32::from_be_bytes([header[8], header[9], header[10], header[11]]) as usize;
    }
    answer
}

/// All that is answered to `pieces` until the server closes, as the client does.
pub(crate) fn exchange(address: SocketAddr, pieces: &[&[u8]]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    for piece in pieces {
        // After invalid bytes, the server may close the connection early.
        if stream.write_all(piece).is_err() {
            break;
        }
    }
    let _ = stream.shutdown(Shutdown::Write);
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        let reset = error.kind() == std::io::ErrorKind::ConnectionReset;
        assert!(reset, "{error} behind {:?}", answer.escape_ascii().to_string());
    }
    answer
}

/// Plays what `seed` makes to both.
pub(crate) fn compare(seed: u64, ours: SocketAddr, memcached: SocketAddr) {
    let mut dice = Dice::new(seed);
    let is_binary = dice.below(4) == 0;
    let input = if is_binary { frames(&mut dice) } else { stream(&mut dice) };
    let longest = [1, 7, 60, input.len()][dice.below(4)];
    let mut pieces = Vec::new();
    let mut rest = &input[..];
    while !rest.is_empty() {
        let (piece, behind) = rest.split_at((1 + dice.below(longest)).min(rest.len()));
        pieces.push(piece);
        rest = behind;
    }
    // A damaged number may announce a longer value than follows. A memcached whose client goes in the
    // middle of a value may forget what it has not sent yet, so there is enough to fill it.
    let noop = frame(0x0a, b"", "", "", 0, 0);
    let filler = if is_binary { &noop[..] } else { b"mn\r\n" }.repeat(3_000);
    pieces.push(&filler);
    let [mut ours, theirs] = [ours, memcached].map(|address| match is_binary {
        true => without_cas(exchange(address, &pieces)),
        false => exchange(address, &pieces),
    });
    if is_binary {
        // A memcached that closes because of a bad frame may lose the answers before it.
        ours.truncate(theirs.len());
    }
    let show = |bytes: &[u8]| bytes.escape_ascii().to_string();
    assert_eq!(show(&ours), show(&theirs), "seed {seed} (ours, memcached): {}", show(&input));
}
