//! Runs scripts against a few fake commands.

mod corrections;
mod edges;
mod functions;
mod hostile;
mod libraries;
mod redis;

use bytes::Bytes;
use model::transaction::{Aborted, Interpreter, Purpose, Reply, Script};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::Scripts;
use crate::limits::Limits;

/// Limits that are large enough for every test case but quick to reach.
const LIMITS: Limits = Limits {
    time: std::time::Duration::from_millis(50),
    memory_bytes: 32 << 20,
    reply_bytes: 15 << 20,
    ..Limits::EVENT_LOOP
};

/// Creates an interpreter that counts steps, so that no result depends on the machine's speed.
fn scripts() -> Scripts {
    let mut scripts = Scripts::new(LIMITS);
    scripts.use_step_clock();
    scripts
}

fn sha(source: &[u8]) -> String {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, source);
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn command(words: &[Bytes], _: bool) -> Result<Reply, Aborted> {
    Ok(match &*words[0] {
        b"echo" => Reply::Array(words[1..].iter().cloned().map(Reply::Bulk).collect()),
        b"set" => Reply::OK,
        b"get" => Reply::Nil,
        b"incr" => Reply::Integer(42),
        b"hgetall" => Reply::Map(vec![(Reply::bulk("f"), Reply::bulk("v"))]),
        b"tree" => nested(),
        b"packed" => {
            let mut encoded = Vec::new();
            nested().encode(&mut encoded);
            Reply::decode_packed(&encoded).unwrap()
        }
        b"info" => Reply::Text("lines".into()),
        b"abort" => return Err(Aborted(Reply::static_error("STORELIMIT too much, not executed"))),
        _ => Reply::static_error("WRONGTYPE no"),
    })
}

/// Returns a reply with every kind of element.
fn nested() -> Reply {
    let scalars = [Reply::OK, Reply::Integer(1), Reply::Double("1.5".into()), Reply::bulk("b")];
    Reply::Array(vec![
        Reply::Map(vec![(Reply::bulk("f"), Reply::Array(scalars.into()))]),
        Reply::Set(vec![Reply::bulk("m")]),
        Reply::Array(vec![Reply::error("ERR e"), Reply::Text("t".into()), Reply::Nil]),
        Reply::bulk("last"),
    ])
}

#[test]
fn packed_reply_converts_like_the_unpacked_reply() {
    for version in [2, 3] {
        let [tree, packed] = ["tree", "packed"].map(|name| {
            run(&mut scripts(), &format!("redis.setresp({version}) return redis.call('{name}')"))
        });
        assert!(tree.ends_with("'last']"), "{tree}");
        assert_eq!(packed, tree);
    }
}

#[test]
fn named_field_takes_precedence_over_the_elements_of_a_short_table() {
    check("return {1, 2, ok = 'yes'} => +yes\nreturn {1, set = {a = true}} => ~['a']");
}

/// Runs a script within the current transaction.
fn run_within(scripts: &mut Scripts, source: &[u8], arguments: &[Bytes]) -> Result<Reply, Aborted> {
    let script = Script {
        sha: &sha(source),
        source,
        purpose: Purpose::Eval,
        keys: &["k".into()],
        arguments,
    };
    scripts.run(script, &mut command)
}

/// Runs a script as its own transaction. Returns its reply as text, or `!` followed by the reason
/// for an abort. The suffix of an error that names the script and its line is shortened to `@line`.
fn run(scripts: &mut Scripts, source: &str) -> String {
    let result = run_within(scripts, source.as_bytes(), &["a".into(), "7".into()]);
    scripts.take_cpu_time();
    match result {
        Ok(reply) => {
            let end = format!(" script: {}, on @user_script:", sha(source.as_bytes()));
            show(&reply).replace(&end, " @")
        }
        Err(Aborted(error)) => format!("!{}", show(&error)),
    }
}

fn show(reply: &Reply) -> String {
    let text = |bytes: &Bytes| -> String {
        let character = |byte: &u8| match byte {
            b' '..=b'~' => char::from(*byte).to_string(),
            _ => format!("<{byte:02x}>"),
        };
        bytes.iter().map(character).collect()
    };
    let list = |parts: &[Reply]| Vec::from_iter(parts.iter().map(show)).join(" ");
    match reply {
        Reply::Status(bytes) => format!("+{}", text(bytes)),
        Reply::Error(bytes) => format!("-{}", text(bytes)),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => format!("'{}'", text(bytes)),
        Reply::Nil | Reply::NilArray => "nil".to_owned(),
        Reply::Boolean(is_true) => is_true.to_string(),
        Reply::Double(bytes) => format!(",{}", text(bytes)),
        Reply::Text(bytes) => format!("={}", text(bytes)),
        Reply::Packed(packed) => show(&Reply::from_packed(packed)),
        Reply::Array(parts) => format!("[{}]", list(parts)),
        Reply::Set(parts) => format!("~[{}]", list(parts)),
        Reply::Map(pairs) => {
            let pairs = pairs.iter().map(|(name, value)| format!("{}:{}", show(name), show(value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(" "))
        }
    }
}

/// Runs cases of the form `script => result`, one per line, in a single interpreter. A case may
/// continue on the next line if that line starts with `=>`.
#[track_caller]
fn check(cases: &str) {
    let mut scripts = scripts();
    let mut wrong = Vec::new();
    let lines = Vec::from_iter(cases.trim().lines().map(str::trim));
    for case in lines.join("\n").replace("\n=>", " =>").lines() {
        let (source, expected) = case.split_once(" => ").expect(case);
        let found = run(&mut scripts, source);
        if found != expected {
            wrong.push(format!("{source}\n   found {found}\nexpected {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_large_source_runs_on_the_loop_once_a_thread_has_compiled_it() {
    let source = "if not KEYS then return 0 end\n".repeat(5000) + "return missing";
    let mut on_loop = scripts();
    let mut on_thread = Scripts::new(Limits::full(std::time::Duration::from_secs(60)));
    assert!(run(&mut on_loop, &source).contains("size limit"));
    let reply = run(&mut on_thread, &source);
    assert!(reply.contains("nonexistent global variable 'missing' @5001"), "{reply}");
    on_loop.add_bytecodes_from(&on_thread);
    assert_eq!(run(&mut on_loop, &source), reply);
}

#[test]
fn an_interpreter_keeps_its_time_and_bytecodes_on_another_thread() {
    let source = "if not KEYS then return 0 end\n".repeat(5000) + "return 1";
    let mut scripts = Scripts::new(Limits::full(std::time::Duration::from_secs(60)));
    scripts.use_step_clock();
    assert_eq!(run_within(&mut scripts, source.as_bytes(), &[]), Ok(Reply::Integer(1)));
    let moved = std::thread::spawn(move || {
        assert!(scripts.take_cpu_time() > std::time::Duration::ZERO);
        // The source is invalid, so only the saved bytecode can produce the reply.
        let sha = &sha(source.as_bytes());
        let script =
            Script { sha, source: b"(", purpose: Purpose::Eval, keys: &[], arguments: &[] };
        scripts.run(script, &mut command)
    });
    assert_eq!(moved.join().unwrap(), Ok(Reply::Integer(1)));
}

#[test]
fn strings_with_zero_bytes_keep_their_order() {
    let source = r"local t = {'', '\0', '\0\0', '\0a', 'a', 'a\0', 'a\0b', 'a\0c', 'ab', '\200'}
        for i = 1, #t do for j = 1, #t do assert((t[i] < t[j]) == (i < j) and (t[i] <= t[j]) == (i <= j)) end end
        return 'in order'";
    assert!(run(&mut scripts(), source).contains("in order"));
}
