//! Tests `DUMP` and `RESTORE` between a cluster and real servers.

use model::rdb::crc64;

use super::{Original, VALKEY, assert_has, describe, emptied, fill, play, redis_server};
use support::cluster::TestCluster;
use support::resp::{Redis, command};

const DUMP_ALL: &str = "local all = redis.call('keys', '*')
    for at, key in ipairs(all) do
      local time = string.format('%.0f', math.max(0, redis.call('pexpiretime', key)))
      all[at] = { key, time, redis.call('dump', key) }
    end
    return cmsgpack.pack(all)";

const RESTORE_ALL: &[u8] = b"for _, it in ipairs(cmsgpack.unpack(ARGV[1])) do
      redis.call('restore', it[1], it[2], it[3], 'absttl')
    end";

pub(super) fn bulk(redis: &mut Redis, words: &[&str]) -> Vec<u8> {
    redis.send(command(words)).unwrap();
    let (text, bytes) = redis.reply_with_bytes().unwrap();
    assert_eq!(bytes[0], b'$', "{text}");
    bytes[bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1..bytes.len() - 2].to_vec()
}

fn carry(from: &mut Redis, to: &mut Redis) {
    let all = bulk(from, &["EVAL", DUMP_ALL, "0"]);
    play(to, "FLUSHALL");
    assert_eq!(to.call(&[b"EVAL", RESTORE_ALL, b"0", &all]), "nil");
    assert_has(to, &describe(from));
    for line in ["XINFO GROUPS stream", "XREVRANGE wide-stream + -", "XREVRANGE stream + -"] {
        assert!(to.ask(line) == from.ask(line), "{line}");
    }
}

pub(super) fn sealed(body: &[u8]) -> Vec<u8> {
    let checked = [body, &[11, 0]].concat();
    [&checked[..], &crc64(0, &checked).to_le_bytes()].concat()
}

/// Asks a line in which `_` stands for the payload.
pub(super) fn ask_with(redis: &mut Redis, line: &str, payload: &[u8]) -> String {
    let words = line.split(' ').map(|word| if word == "_" { payload } else { word.as_bytes() });
    redis.call(&Vec::from_iter(words))
}

#[test]
fn all_types_round_trip_through_dump_and_restore() {
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    for program in [&redis_server(), VALKEY] {
        let Some(mut original) = Original::start(program, "--sanitize-dump-payload yes") else {
            return;
        };
        fill(&mut original.redis, true);
        carry(&mut original.redis, &mut ours);
        if program == VALKEY {
            play(&mut ours, "DEL expiring large-expiring");
        }
        if program != "redis-server" {
            // Newer servers pack a value of 16,378 bytes in another way than Redis 7.
            play(&mut ours, "XDEL wide-stream 10-0");
        }
        carry(&mut ours, &mut original.redis);
    }
}

#[test]
fn options_and_bad_payloads_get_the_replies_of_redis() {
    let Some(mut original) = Original::start("redis-server", "--sanitize-dump-payload yes") else {
        return;
    };
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    let mut compare = |line: &str, payload: &[u8]| {
        let wanted = ask_with(&mut original.redis, line, payload);
        assert_eq!(ask_with(&mut ours, line, payload), wanted, "{line}: {payload:?}");
    };
    let lines = "DUMP k;RESTORE k 0 _;RESTORE k 0 _;RESTORE k -1 x;RESTORE k -1 _ REPLACE;\
        RESTORE n x _;RESTORE n 0 x;RESTORE n 0 _ FREQ 256;RESTORE n 0 _ IDLETIME -1;\
        RESTORE n 0 _ FREQ 1 IDLETIME 1;RESTORE n 0 _ FREQ;RESTORE n 0 _ FREQ x;RESTORE n 0 _ NOW;\
        RESTORE n 0 _ IDLETIME 5 IDLETIME 6;RESTORE n 5 _ ABSTTL REPLACE;EXISTS n;MULTI;\
        RESTORE k 900000 _ replace freq 3;TTL k;GET k;RESTORE k 0 _ REPLACE;TTL k;EXEC";
    for line in lines.split(';') {
        compare(line, &sealed(b"\x00\x01v"));
    }
    let nan = [&b"\x05\x01\x01a"[..], &f64::NAN.to_le_bytes()].concat();
    let twice = [&b"\x02\x02\x01a\x01a"[..], b"\x04\x02\x01a\x01b\x01a\x01c"];
    for body in twice.into_iter().chain([&nan[..], b"\x01\x00", b"\x00\x30v", b"\x63\x00"]) {
        compare("RESTORE k 0 _ REPLACE", &sealed(body));
        compare("GET k", b"");
    }
    // Lengths that promise gigabytes.
    for body in [&b"\x01\x80\xff\xff\xff\xff\x01a"[..], b"\x00\xc3\x02\x80\xff\xff\xff\xff\x00a"] {
        assert_eq!(ask_with(&mut ours, "RESTORE n 0 _", &sealed(body)), "-ERR Bad data format");
    }
    // A list of 1.4 GB, compressed to 16 MB.
    let element = [&b"\xc3\x6a\x32\x80\x00\x0e\x80\x81\x00a"[..], &b"\xe0\xff\x00".repeat(3600)];
    let bomb = [&b"\x01\x45\xdc"[..], &element.concat().repeat(1500)].concat();
    let reply = ask_with(&mut ours, "RESTORE n 0 _", &sealed(&bomb));
    assert!(reply.contains("writes too much"), "{reply}");
}

/// Whatever is accepted must be a collection that a real Redis accepts from us.
#[test]
fn corrupted_payload_never_creates_a_malformed_item() {
    let options = "--sanitize-dump-payload yes --rdbcompression no";
    let Some(mut original) = Original::start("redis-server", options) else { return };
    let theirs = &mut original.redis;
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    play(
        theirs,
        "SADD set b c; ZADD zset 2 b 3 c; HSET hash b 1 c 2; XADD stream 2-2 f v; XADD stream 3-2 g v;
         XGROUP CREATE stream b 0; XGROUP CREATE stream c 0;
         XREADGROUP GROUP b b COUNT 1 STREAMS stream >; XREADGROUP GROUP b c STREAMS stream >",
    );
    let mut outcomes = [0; 2];
    for key in ["set", "zset", "hash", "stream"] {
        let payload = bulk(theirs, &["DUMP", key]);
        for at in 0..payload.len() - 10 {
            let mut body = payload[..payload.len() - 10].to_vec();
            body[at] ^= 1;
            let is_taken = ask_with(&mut ours, "RESTORE k 0 _ REPLACE", &sealed(&body)) == "+OK";
            outcomes[usize::from(is_taken)] += 1;
            if is_taken {
                let again = bulk(&mut ours, &["DUMP", "k"]);
                assert_eq!(ask_with(theirs, "RESTORE k 0 _ REPLACE", &again), "+OK", "{key} {at}");
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 20), "{outcomes:?}");
}
