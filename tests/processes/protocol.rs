//! Tests memcached's text protocol by checking the exact reply to each command and flag at a
//! server, through a load balancer, and at a real memcached.
//!
//! `differential/` sends random requests, which must get the same replies from both
//! implementations, and corrupted requests, whose replies must not be matched to other requests.
//! `STORE_MUTATIONS=10000000` sets the number of corrupted requests.
//!
//! In an expected reply, `<cas>` matches any number. Features newer than memcached 1.6.18 and
//! intentional differences are marked. `docs/reference/memcached-differences.md` gives the reasons.

use crate::differential::{self, mutated};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::process::resident_kib;
use support::stock::Stock;

/// Where an answer holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum At {
    Both,
    /// Not at memcached 1.6.18: newer than that, or a line of docs/reference/memcached-differences.md.
    Ours,
    /// Not asked of memcached: its answer depends on timing, or it is the last on that connection.
    OursAlone,
}
use At::{Both, Ours, OursAlone};

const STORED_3: &str = "STORED\r\nSTORED\r\nSTORED\r\n";

/// A dump of what the last requests have left.
const DUMP: &str = "key=a%2Fb exp=-1 la=<cas> cas=<cas> fetch=no cls=1 size=<cas>\nEND\r\n";

/// Requests and their answers, in this order on one connection.
const GOLDEN: &[(At, &str, &str)] = &[
    // Lines that cannot be read, and what follows them.
    (Ours, "set k\r\n", "CLIENT_ERROR bad command line format\r\n"),
    (Ours, "set k x 0 1\r\na\r\n", "CLIENT_ERROR bad command line format\r\n"),
    (Both, "set k 0 0 2147483647\r\n", "CLIENT_ERROR bad command line format\r\n"),
    (Ours, "cas k 0 0 1\r\na\r\n", "CLIENT_ERROR bad command line format\r\n"),
    (Both, "set k 4294967296 0 1\r\na\r\nget k\r\n", "STORED\r\nVALUE k 0 1\r\na\r\nEND\r\n"),
    (Both, "set k 0\tx 0 1\r\na\r\n", "STORED\r\n"),
    (
        Both,
        "set \x01\t\x7f 0 0 1\r\na\r\nget \x01\t\x7f\r\n",
        "STORED\r\nVALUE \x01\t\x7f 0 1\r\na\r\nEND\r\n",
    ),
    (Ours, "get k\0x\r\n", "END\r\n"),
    (Both, "append k 5 5 1\r\nb\r\nget k\r\n", "STORED\r\nVALUE k 0 2\r\nab\r\nEND\r\n"),
    // -1, as libmemcached writes it.
    (Both, "set k 0 4294967295 1\r\na\r\nget k\r\n", "STORED\r\nEND\r\n"),
    (Both, "set k 0 0 1\r\na\r\ntouch k 4294967295\r\nget k\r\n", "STORED\r\nTOUCHED\r\nEND\r\n"),
    (Both, "ms k 1 T4294967295\r\na\r\nmg k v\r\n", "HD\r\nEN\r\n"),
    // Whoever gives an item a time in the past still gets it.
    (
        Both,
        "set k 5 0 1\r\na\r\ngat -1 k\r\nget k\r\n",
        "STORED\r\nVALUE k 5 1\r\na\r\nEND\r\nEND\r\n",
    ),
    (Both, "set k 5 0 1\r\na\r\nmg k s T-1 v\r\nmg k\r\n", "STORED\r\nVA 1 s1\r\na\r\nEN\r\n"),
    (Both, "ma k N-1 J5 v\r\nmg k\r\n", "VA 1\r\n5\r\nEN\r\n"),
    (Both, "mg k N-1 v\r\nmg k\r\n", "VA 0 W\r\n\r\nEN\r\n"),
    // One batch makes an item stale, and wins it.
    (
        Both,
        "set k 0 0 1\r\na\r\nmd k I\r\nmg k v\r\nmg k v\r\nset k 0 0 1\r\nb\r\nmg k v\r\n",
        "STORED\r\nHD\r\nVA 1 X W\r\na\r\nVA 1 Z X\r\na\r\nSTORED\r\nVA 1\r\nb\r\n",
    ),
    // Numbers.
    (Both, "set n 0 0 3\r\n 1 \r\nincr n 1\r\n", "STORED\r\n2\r\n"),
    (Both, "set n 0 0 25\r\n0000000000000000000000001\r\nincr n +1\r\n", "STORED\r\n2\r\n"),
    (Both, "set n 0 0 2\r\n10\r\ndecr n 1\r\n", "STORED\r\n9\r\n"),
    (Ours, "get n\r\n", "VALUE n 0 1\r\n9\r\nEND\r\n"),
    (Both, "incr n -1\r\n", "CLIENT_ERROR invalid numeric delta argument\r\n"),
    // Meta: mg.
    (Both, "set k 5 0 3\r\nabc\r\n", "STORED\r\n"),
    (Both, "mg k\r\n", "HD\r\n"),
    (Both, "mg k v\r\n", "VA 3\r\nabc\r\n"),
    (Both, "mg k h u\r\n", "HD h1\r\n"),
    (Both, "mg k s v t f k l O123 q h c\r\n", "VA 3 s3 t-1 f5 kk l<cas> O123 h1 c<cas>\r\nabc\r\n"),
    (Both, "mg miss\r\n", "EN\r\n"),
    (Both, "mg miss k Oabc\r\n", "EN kmiss Oabc\r\n"),
    (Both, "mg miss q k\r\nmn\r\n", "MN\r\n"),
    (Both, "mg\r\n", "ERROR\r\n"),
    (Both, "mg k v v\r\n", "CLIENT_ERROR duplicate flag\r\n"),
    (Both, "mg k z\r\n", "CLIENT_ERROR invalid flag\r\n"),
    (Both, "mg k Tx\r\n", "CLIENT_ERROR bad token in command line format\r\n"),
    (Both, "mg !! b\r\n", "CLIENT_ERROR error decoding key\r\n"),
    (Both, "mg k O1234567890123456789012345678901\r\n", "HD O1234567890123456789012345678901\r\n"),
    (Both, "mg k O12345678901234567890123456789012\r\n", "CLIENT_ERROR opaque token too long\r\n"),
    (Both, "mg k T100 t\r\n", "HD t100\r\n"),
    (Ours, "mg k t T200\r\n", "HD t200\r\n"),
    (Both, "mg k T0\r\nmg k t\r\n", "HD\r\nHD t-1\r\n"),
    (Both, "mg viv N30 t\r\n", "HD t30 W\r\n"),
    (Both, "mg viv N30 v\r\n", "VA 0 Z\r\n\r\n"),
    // The last of `T` and `N` counts.
    (Both, "mg viv1 N30 T60 t\r\nmg viv2 T60 N30 t\r\n", "HD t60 W\r\nHD t30 W\r\n"),
    (Both, "ma viv3 N30 T60 t\r\nma viv4 T60 N30 t\r\n", "HD t60\r\nHD t30\r\n"),
    (Both, "mg viv v s\r\n", "VA 0 s0 Z\r\n\r\n"),
    (Both, "set r 0 30 1\r\na\r\nmg r R60 v\r\n", "STORED\r\nVA 1 W\r\na\r\n"),
    (Both, "mg r R60\r\nmg r R10\r\nmg r\r\n", "HD Z\r\nHD Z\r\nHD Z\r\n"),
    (Both, "set r 0 0 1\r\na\r\nmg r R30\r\n", "STORED\r\nHD\r\n"),
    (Ours, "mg e N30 E77 c\r\n", "HD c77 W\r\n"),
    // ms.
    (Both, "ms s 2\r\nhi\r\n", "HD\r\n"),
    (Both, "ms s 2 T0 F7 c k O9\r\nhi\r\n", "HD c<cas> ks O9\r\n"),
    (Both, "mg s v f\r\n", "VA 2 f7\r\nhi\r\n"),
    (Both, "ms cw== 2 b k O9\r\nhi\r\n", "HD kcw== b O9\r\n"),
    (Both, "mg cw== b k v\r\n", "VA 2 kcw== b\r\nhi\r\n"),
    (Both, "ms s 2 q\r\nhi\r\nmn\r\n", "MN\r\n"),
    (Both, "ms s 2 q ME\r\nhi\r\n", "NS\r\n"),
    (Both, "ms s 2 ME c k\r\nhi\r\n", "NS c0 ks\r\n"),
    (Both, "ms s 2 MA\r\nho\r\nms s 2 MP\r\n<<\r\nmg s v\r\n", "HD\r\nHD\r\nVA 6\r\n<<hiho\r\n"),
    (Ours, "ms s 1 MA s\r\n!\r\n", "HD s7\r\n"),
    (
        Both,
        "ms nope 2 MA\r\nho\r\nms nope 2 MR\r\nho\r\nms nope 2 C5\r\nho\r\n",
        "NS\r\nNS\r\nNF\r\n",
    ),
    (Ours, "ms new 2 MA N30\r\nho\r\nmg new v t\r\n", "HD\r\nVA 2 t30\r\nho\r\n"),
    (Both, "ms s 2 C5\r\nho\r\nms s 2 C5 MA\r\nho\r\n", "EX\r\nEX\r\n"),
    (Both, "ms s 2 C0 I\r\nst\r\n", "EX\r\n"),
    (Both, "ms s 2 C1 I\r\nst\r\n", "HD\r\n"),
    (Both, "mg s v\r\nmg s v\r\n", "VA 2 X W\r\nst\r\nVA 2 Z X\r\nst\r\n"),
    (Both, "ms s 2\r\nhi\r\nmg s v\r\n", "HD\r\nVA 2\r\nhi\r\n"),
    (Ours, "ms s 2 E88 c\r\nhi\r\n", "HD c88\r\n"),
    (Ours, "mg s v C88 s\r\n", "HD s2\r\n"),
    (Both, "mg s v C87\r\n", "VA 2\r\nhi\r\n"),
    (Both, "ms s\r\n", "CLIENT_ERROR bad command line format\r\n"),
    (Both, "ms s x\r\nhi\r\n", "CLIENT_ERROR bad command line format\r\nERROR\r\n"),
    (Both, "ms s 2 Tx\r\nhi\r\n", "CLIENT_ERROR bad token in command line format\r\n"),
    (Both, "ms s 2 Fx\r\nhi\r\n", "CLIENT_ERROR bad command line format\r\n"),
    (Both, "ms s 2 MZ\r\nhi\r\n", "CLIENT_ERROR invalid mode for ms M token\r\n"),
    (Both, "ms s 2 MSS\r\nhi\r\n", "CLIENT_ERROR incorrect length for M token\r\n"),
    (Both, "ms s 1 q\r\nabc\r\n", "CLIENT_ERROR bad data chunk\r\nERROR\r\n"),
    // md.
    (Both, "md s\r\nmd s\r\nmd s k O5\r\n", "HD\r\nNF\r\nNF ks O5\r\n"),
    (Both, "ms d 1\r\na\r\nmd d q k\r\nmn\r\n", "HD\r\nMN\r\n"),
    (Both, "ms d 1\r\na\r\nmd d C1\r\nmd d C0\r\n", "HD\r\nEX\r\nEX\r\n"),
    (Both, "md d Cx\r\n", "CLIENT_ERROR invalid or duplicate flag\r\n"),
    (Both, "md d I T30 k O7\r\n", "HD kd O7\r\n"),
    (
        Both,
        "mg d v t\r\nget d\r\nmg d v\r\n",
        "VA 1 t30 X W\r\na\r\nVALUE d 0 1\r\na\r\nEND\r\nVA 1 Z X\r\na\r\n",
    ),
    (Ours, "md d x\r\nmg d v\r\n", "HD\r\nVA 0\r\n\r\n"),
    // ma.
    (Both, "ma c\r\nma c k O1\r\n", "NF\r\nNF kc O1\r\n"),
    (Both, "ma c N0 J13 v\r\n", "VA 2\r\n13\r\n"),
    (Both, "ma c v t k O7\r\n", "VA 2 t-1 kc O7\r\n14\r\n"),
    (
        Both,
        "ma c D5 v\r\nma c MD D100 v\r\nma c M+ v\r\n",
        "VA 2\r\n19\r\nVA 1\r\n0\r\nVA 1\r\n1\r\n",
    ),
    (Both, "ma c T50 t\r\nma c C1\r\nma c q v\r\nmn\r\n", "HD t50\r\nEX\r\nMN\r\n"),
    (Both, "ma c Mi\r\n", "CLIENT_ERROR invalid mode for ma M token\r\n"),
    (Both, "ma c Dx\r\n", "CLIENT_ERROR invalid or duplicate flag\r\n"),
    (
        Both,
        "ms x 1\r\na\r\nma x q\r\n",
        "HD\r\nCLIENT_ERROR cannot increment or decrement non-numeric value\r\n",
    ),
    (Both, "me nobody\r\nme\r\n", "EN\r\nCLIENT_ERROR bad command line format\r\n"),
    // Many keys: ml and mx.
    (Both, "set p/1 0 0 1\r\na\r\nset p/2 7 0 2\r\nbc\r\nset pq 0 0 1\r\nd\r\n", STORED_3),
    (Ours, "ml p/ s f t\r\n", "KY p/1 s1 f0 t-1\r\nKY p/2 s2 f7 t-1\r\nEN\r\n"),
    (Ours, "ml p N1\r\nml p CcC8x\r\n", "KY p/1\r\nEN CcC8x\r\nKY p/2\r\nKY pq\r\nEN\r\n"),
    (Ours, "mx p/ k O7\r\nget p/1 p/2 pq\r\n", "HD kp/ O7\r\nVALUE pq 0 1\r\nd\r\nEND\r\n"),
    (Ours, "add p/1 0 0 1\r\ne\r\nml cA== b\r\n", "STORED\r\nKY cC8x b\r\nKY cHE= b\r\nEN\r\n"),
    (Ours, "mx p q\r\nml p\r\nmn\r\n", "EN\r\nMN\r\n"),
    (Ours, "mx p T5\r\nml p v\r\n", "CLIENT_ERROR invalid flag\r\nCLIENT_ERROR invalid flag\r\n"),
    // What tunes memcached.
    (Both, "cache_memlimit x\r\n", "ERROR\r\n"),
    (Both, "cache_memlimit 1\r\n", "MEMLIMIT_TOO_SMALL cannot set maxbytes to less than 8m\r\n"),
    (Ours, "cache_memlimit 64\r\n", "MEMLIMIT_ADJUST_FAILED out of bounds or unable to adjust\r\n"),
    (
        Both,
        "lru_crawler sleep x\r\nlru_crawler tocrawl 5\r\nlru mode flat\r\nlru x\r\n",
        "CLIENT_ERROR bad command line format\r\nOK\r\nOK\r\nERROR\r\n",
    ),
    (Both, "flush_all\r\nset a/b 0 0 1\r\na\r\n", "OK\r\nSTORED\r\n"),
    (OursAlone, "lru_crawler metadump all\r\n", DUMP),
    // memcached lists an item only once its background thread has moved it to the cold list.
    (OursAlone, "stats cachedump 1 0\r\n", "ITEM a/b [1 b; 0 s]\r\nEND\r\n"),
    (
        Both,
        "stats cachedump 9 5\r\nstats cachedump 1\r\n",
        "END\r\nCLIENT_ERROR bad command line\r\n",
    ),
    (
        Both,
        "stats cachedump 1 x\r\nstats cachedump 64 0\r\n",
        "CLIENT_ERROR bad command line format\r\nCLIENT_ERROR Illegal slab id\r\n",
    ),
    (Both, "lru_crawler metadump x\r\n", "BADCLASS invalid class id\r\n"),
    (OursAlone, "lru_crawler metadump 1\r\n", "BADCLASS invalid class id\r\n"),
    (Ours, "lru_crawler mgdump all\r\n", "mg a/b\r\nEN\r\n"),
    (Both, "slabs automove 1\r\nslabs\r\n", "OK\r\nERROR\r\n"),
    (Both, "slabs automove ratio 0.8\r\nlru temp_ttl -1\r\n", "OK\r\nOK\r\n"),
    (Both, "shutdown\r\n", "ERROR: shutdown not enabled\r\n"),
    (OursAlone, "watch\r\n", "CLIENT_ERROR watch commands not allowed\r\n"),
    (
        Both,
        "stats foo\r\nstats reset\r\nstats detail\r\n",
        "ERROR\r\nRESET\r\nCLIENT_ERROR usage: stats detail on|off|dump\r\n",
    ),
];

/// One connection that is answered byte by byte.
struct Wire(TcpStream);

impl Wire {
    fn open(address: SocketAddr) -> Wire {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Wire(stream)
    }

    /// Everything up to the answer of a last request, which nobody else gives.
    fn ask(&mut self, pieces: &[&[u8]]) -> Vec<u8> {
        const LAST: &[u8] = b"touch last 0 noreply x\r\n";
        const ANSWER: &[u8] = b"ERROR\r\n";
        for piece in pieces {
            self.0.write_all(piece).unwrap();
        }
        self.0.write_all(LAST).unwrap();
        self.0.write_all(b"version\r\n").unwrap();
        let mut answer = Vec::new();
        let mut piece = [0; 65536];
        loop {
            let read = self.0.read(&mut piece).unwrap_or_else(|error| {
                panic!("{error} behind {}", String::from_utf8_lossy(&answer))
            });
            assert!(read > 0, "closed behind {}", String::from_utf8_lossy(&answer));
            answer.extend_from_slice(&piece[..read]);
            let version = answer.windows(9).rposition(|bytes| bytes == b"\nVERSION ");
            if let Some(end) = version.filter(|_| answer.ends_with(b"\r\n")) {
                answer.truncate(end + 1);
                let end = answer.len() - ANSWER.len();
                assert_eq!(&answer[end..], ANSWER);
                answer.truncate(end);
                return answer;
            }
        }
    }
}

impl Wire {
    /// A dump and nothing behind it: what follows, memcached takes only when more comes.
    fn dump(&mut self) -> String {
        self.0.write_all(b"lru_crawler metadump all\r\n").unwrap();
        let mut answer = Vec::new();
        let mut piece = [0; 4096];
        let is_refusal = |answer: &[u8]| answer.starts_with(b"BUSY") && answer.ends_with(b"\r\n");
        while !answer.ends_with(b"END\r\n") && !is_refusal(&answer) {
            let read = self.0.read(&mut piece).unwrap();
            assert!(read > 0, "closed behind {}", String::from_utf8_lossy(&answer));
            answer.extend_from_slice(&piece[..read]);
        }
        String::from_utf8(answer).unwrap()
    }
}

/// Puts `<cas>` in the place of a number where `expected` has it: a cas token, or a time.
fn without_tokens(answer: &str, expected: &str) -> String {
    let Some((before, behind)) = expected.split_once("<cas>") else { return answer.to_owned() };
    match answer.strip_prefix(before) {
        Some(rest) => {
            let rest = rest.trim_start_matches(|c: char| c.is_ascii_digit());
            format!("{before}<cas>{}", without_tokens(rest, behind))
        }
        None => answer.to_owned(),
    }
}

/// Puts the expected time to live in the place of one that is up to `passed_s` seconds shorter.
fn without_ageing(answer: &str, expected: &str, passed_s: u64) -> String {
    let ttl = |word: &str| word.trim_end().strip_prefix('t')?.parse::<u64>().ok();
    let mut wanted = expected.split_inclusive([' ', '\r']);
    let words = answer.split_inclusive([' ', '\r']).map(|word| {
        match (ttl(word), wanted.next().and_then(ttl)) {
            (Some(left), Some(full)) if (left..=left + passed_s).contains(&full) => {
                word.replace(&left.to_string(), &full.to_string())
            }
            _ => word.to_owned(),
        }
    });
    words.collect()
}

fn check(address: SocketAddr, who: &str, is_ours: bool) {
    let mut wire = Wire::open(address);
    wire.ask(&[b"flush_all\r\n"]);
    let began = Instant::now();
    let mut last_sent = began;
    for (at, request, expected) in GOLDEN {
        if *at == OursAlone && !is_ours {
            continue;
        }
        // A time to live in an answer was set by its request, or by the one before.
        let set_after = std::mem::replace(&mut last_sent, Instant::now());
        let answer = String::from_utf8_lossy(&wire.ask(&[request.as_bytes()])).into_owned();
        // memcached's clock ticks once a second, at any moment, and catches up after a stall.
        let passed_s =
            if is_ours { set_after.elapsed().as_secs() } else { began.elapsed().as_secs() + 1 };
        let answer = without_tokens(&without_ageing(&answer, expected, passed_s), expected);
        match (at, is_ours) {
            (Ours, false) => assert_ne!(answer, *expected, "{who}: {request:?} is no difference"),
            _ => assert_eq!(answer, *expected, "{who}: {request:?}"),
        }
    }
    let dump = eventually("memcached's own crawl has ended", PATIENCE, || match wire.dump() {
        busy if !is_ours && busy.starts_with("BUSY") => Err(busy),
        dump => Ok(dump),
    });
    assert_eq!(without_tokens(&dump, DUMP), DUMP, "{who}");
}

#[test]
fn replies_match_memcached_for_every_command_and_flag() {
    if let Some(stock) = Stock::start() {
        check(stock.address, "memcached", false);
    }
    let cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let follower = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    check(cluster.client_address(&leader), "the leader", true);
    check(cluster.client_address(&follower), "a follower", true);
    check(cluster.lb_client(), "a load balancer", true);
}

/// `STORE_DIFFERENTIAL_SECONDS=60` goes on for a minute.
#[test]
fn replies_match_memcached_for_random_requests() {
    let Some(stock) = Stock::start() else { return };
    let cluster = TestCluster::start(1);
    let leader = cluster.client_address(&cluster.wait_for_leader(PATIENCE));
    let seconds = std::env::var("STORE_DIFFERENTIAL_SECONDS");
    let seconds = seconds.map_or(0, |seconds| seconds.parse().expect("a number of seconds"));
    let begun = Instant::now();
    for seed in 0_u64.. {
        if seed >= 400 && begun.elapsed() >= Duration::from_secs(seconds) {
            println!("{seed} connections were answered alike");
            return;
        }
        let ours = if seed % 2 == 0 { leader } else { cluster.lb_client() };
        differential::compare(seed, ours, stock.address);
    }
}

/// `STORE_MUTATIONS=10000000` plays so many.
#[test]
fn damaged_requests_never_cause_mismatched_replies() {
    let mutations = std::env::var("STORE_MUTATIONS");
    let mutations = mutations.map_or(4_000, |count| count.parse().expect("a number of requests"));
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let pid = cluster.server(&leader).pid();
    let addresses = [cluster.client_address(&leader), cluster.lb_client()];
    let before = resident_kib(pid);
    let connections = mutations / mutated::REQUESTS as u64;
    let answered: usize = std::thread::scope(|scope| {
        // Threads use keys of their own, as these come from the seed.
        let play = |thread: u64| {
            let seeds = (0..connections).filter(move |seed| seed % 4 == thread);
            seeds.map(|seed| mutated::play(seed, addresses[(seed / 4) as usize % 2])).sum::<usize>()
        };
        let threads = [0, 1, 2, 3].map(|thread| scope.spawn(move || play(thread)));
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    println!("{mutations} damaged requests, {answered} probes answered");
    assert!(answered as u64 > mutations / 4, "the requests swallow nearly all probes");
    let grown = resident_kib(pid).saturating_sub(before) / 1024;
    assert!(grown < 100, "the leader has grown by {grown} MiB");
    let print = |name: &String| {
        let dir = cluster.home().join(name);
        cluster.store(&format!("keystore {}", dir.display())).expect(0).out
    };
    eventually("the same keystore on all servers", PATIENCE, || {
        let printed: Vec<String> = cluster.running().iter().map(print).collect();
        let are_equal = printed.iter().all(|keystore| *keystore == printed[0]);
        if are_equal { Ok(()) } else { Err("they differ".to_owned()) }
    });
}

#[test]
fn me_reports_the_remaining_ttl_and_encodes_binary_keys() {
    let cluster = TestCluster::start(1);
    for address in [cluster.lb_client(), cluster.client_address("srv-1")] {
        let mut client = support::memcached::Connection::open(address).unwrap();
        // The keys are `a\r\nEN`, `a b` and `k`.
        for key in ["YQ0KRU4= b", "YSBi b", "aw== b", "k"] {
            let (word, flag) = key.split_once(' ').unwrap_or((key, ""));
            for (ttl, left) in [(0, -1..=-1), (1000, 900..=1000)] {
                assert_eq!(
                    client.ask(format!("ms {word} 1 T{ttl} {flag}\r\n1\r\n")).unwrap(),
                    "HD"
                );
                let line = client.ask(format!("me {key}\r\nmn\r\n")).unwrap();
                let told = line.strip_prefix(&format!("ME {word} exp=")).expect(&line);
                assert!(left.contains(&told.split(' ').next().unwrap().parse().unwrap()), "{line}");
                assert_eq!(client.line().unwrap(), "MN");
            }
        }
    }
}
