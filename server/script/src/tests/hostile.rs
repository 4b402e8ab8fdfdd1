//! Tests scripts that try to run forever, exhaust memory or affect other scripts.

use std::time::Duration;

use model::transaction::{Interpreter, Purpose, Reply, Script};
use nix::time::ClockId;

use super::{LIMITS, check, run, run_within, scripts, sha, show};
use crate::Scripts;
use crate::limits::{Limits, MAX_CACHE_BYTES};

/// A table of 30 entries whose length is half a billion.
const SPARSE: &str = "local t = {[2^29]=1, [2^28]=1, [2^27]=1, [2^26]=1, [2^25]=1, [2^24]=1, \
    [2^23]=1, [2^22]=1, [2^21]=1, [2^20]=1, [2^19]=1, [2^18]=1, [2^17]=1, [2^16]=1, [2^15]=1, \
    [2^14]=1, [2^13]=1, [2^12]=1, [2^11]=1, [2^10]=1, [512]=1, [256]=1, [128]=1, [64]=1, [32]=1, \
    [16]=1, [8]=1, [4]=1, [2]=1, [1]=1} assert(#t == 2^29)";

const ENDLESS: &[&str] = &[
    "while true do end",
    "local function f() return f() end f()",
    "while true do pcall(function() while true do end end) end",
    "while true do xpcall(function() while true do end end, function() while true do end end) end",
    "xpcall(error, function() while true do end end) return 1",
    "pcall(pcall, pcall, function() while true do end end) return 1",
    "while true do redis.pcall('get') end",
    "while true do pcall(redis.call, 'bad') end",
    "for _ in math.abs, 1 do end",
    "tostring(setmetatable({}, {__tostring=function() while true do end end}))",
    "pcall(string.find, ('a'):rep(40), ('a*'):rep(40) .. 'b') return 1",
    "string.match(('a'):rep(40), ('a?'):rep(40) .. ('a'):rep(40))",
    "for _ in ('a'):rep(1e5):gmatch('.-b') do end",
    "string.gsub(('('):rep(1e6), '%b()', '')",
    "string.gsub(('a'):rep(1e6), '', ('%0'):rep(1e5))",
    "string.gsub(('a'):rep(1e6), '.', string.len)",
    "string.find(('a'):rep(1e6), '[' .. ('b'):rep(1e6) .. ']')",
    "local s = ('a'):rep(4e6) while true do s:find(s:sub(2e6) .. 'b', 1, true) end",
    "local s = ('a'):rep(8e6) while true do redis.sha1hex(s) end",
    "local t = {} for i = 1, 16 do t[i] = t end cmsgpack.pack(t)",
    "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
    "local t = {} for i = 1, 60 do t = {t, t} end return t",
    "local t = {} for i = 1, 60 do t = {map={[t]=t}} end return t",
    "cjson.decode('[' .. ('[],'):rep(2e6))",
];

/// Scripts whose individual instructions are slow, which counting steps does not detect.
const SLOW: &[&str] = &[
    "local s = ('\\0'):rep(4e6) while s <= s do end",
    "local s = '\\0' for i = 1, 22 do s = s .. s end while s <= s do end",
    "local s = ('1'):rep(4e6) while s + 0 do end",
];

const GREEDY: &[&str] = &[
    "local s = 'x' while true do s = s .. s end",
    "pcall(function() local s = 'x' while true do s = s .. s end end) return 1",
    "xpcall(function() local s = 'x' while true do s = s .. s end end, type) return 1",
    "pcall(string.rep, 'x', 1e9) return 1",
    "string.rep('abc', 2^62)",
    "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s .. i end",
    "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s end table.concat(t)",
    "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s end redis.pcall(unpack(t))",
    "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s end cjson.encode(t)",
    "local s, t = ('x'):rep(1e6), {} for i = 1, 99 do t[i]=s end ('%s'):rep(99):format(unpack(t))",
    "string.gsub(('a'):rep(1e3), '.', ('b'):rep(1e6))",
];

#[track_caller]
fn assert_aborted(scripts: &mut Scripts, source: &str, limit: &str) {
    let found = run(scripts, source);
    let is_right = found.starts_with("!-STORELIMIT") && found.contains(", not executed");
    assert!(is_right && found.contains(limit), "{source:.200}\n{found:.200}");
    assert_eq!(run(scripts, "return 1"), "1", "after {source:.200}");
}

#[test]
fn endless_scripts_are_aborted() {
    let mut scripts = scripts();
    for source in ENDLESS {
        assert_aborted(&mut scripts, source, "time limit of 50ms");
    }
    for call in ["insert(t, 1, 1)", "remove(t, 1)", "foreachi(t, math.randomseed)"] {
        assert_aborted(&mut scripts, &format!("{SPARSE} table.{call}"), "time limit");
    }
    assert_aborted(&mut scripts, &format!("{SPARSE} table.sort(t, rawequal)"), "time limit");
}

#[test]
fn the_clock_aborts_scripts_too() {
    let mut scripts = Scripts::new(LIMITS);
    for source in [ENDLESS[0], ENDLESS[3], ENDLESS[10]].iter().chain(SLOW) {
        let error = run_within(&mut scripts, source.as_bytes(), &[]).unwrap_err().0;
        assert!(show(&error).contains("time limit"), "{error:?}");
        assert!(scripts.take_cpu_time() >= LIMITS.time);
    }
}

#[test]
fn time_spent_off_the_cpu_does_not_count() {
    let mut scripts = Scripts::new(LIMITS);
    let source = b"redis.call('a') redis.call('b') return 1";
    let script = Script { sha: "", source, purpose: Purpose::Eval, keys: &[], arguments: &[] };
    let mut stall = |_: &[bytes::Bytes], _| {
        std::thread::sleep(LIMITS.time);
        Ok(Reply::OK)
    };
    assert_eq!(scripts.run(script, &mut stall), Ok(Reply::Integer(1)));
}

#[test]
fn the_time_is_checked_after_each_command() {
    let cpu_time = || Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap());
    let source = b"for i = 1, 5 do redis.call('a') end";
    let script = Script { sha: "", source, purpose: Purpose::Eval, keys: &[], arguments: &[] };
    let mut calls = 0;
    let result = Scripts::new(LIMITS).run(script, &mut |_, _| {
        let until = cpu_time() + 2 * LIMITS.time;
        while cpu_time() < until {}
        calls += 1;
        Ok(Reply::OK)
    });
    assert!(show(&result.unwrap_err().0).contains("time limit"));
    assert_eq!(calls, 1);
}

#[test]
fn the_scripts_of_a_transaction_share_its_time() {
    let mut scripts = scripts();
    let source = b"for i = 1, 30000 do end return 1";
    let runs = (0..100).take_while(|_| run_within(&mut scripts, source, &[]).is_ok()).count();
    assert_eq!(runs, 6);
    assert!(scripts.compile("other", b"return 1").is_err());
    assert_eq!(scripts.take_cpu_time(), LIMITS.time);
    assert_eq!(run_within(&mut scripts, source, &[]), Ok(Reply::Integer(1)));
}

#[test]
fn greedy_scripts_are_aborted() {
    let mut scripts = scripts();
    for source in GREEDY {
        assert_aborted(&mut scripts, source, "memory limit of 32 MiB");
    }
    // This script creates a 10 MB string between two checks.
    let sudden = format!("local s = ('x'):rep(5e4) return #(s{})", " .. s".repeat(190));
    assert_eq!(run(&mut scripts, &sudden), "9550000");
    assert_aborted(&mut scripts, "local t = {} t[1] = t return t", "64 nested tables");
    let wide = "local s, t = ('x'):rep(1e6), {} for i = 1, 1e3 do t[i] = s end return t";
    assert_aborted(&mut scripts, wide, "the reply is too large");
}

/// Resizing a table is one instruction, and quadratic if its keys collide.
#[test]
fn event_loop_memory_limit_prevents_slow_instructions() {
    let mut scripts = Scripts::new(Limits { time: LIMITS.time, ..Limits::EVENT_LOOP });
    scripts.use_step_clock();
    let table = "local t = {} for i = 1, 8193 do t[i + 0.5] = 1 end";
    for source in SLOW.iter().chain(GREEDY).chain([&table]) {
        assert_aborted(&mut scripts, source, "memory limit");
    }
}

#[test]
fn garbage_does_not_count_as_memory() {
    let source = "local s = ('x'):rep(1e6) for i = 1, 100 do local _ = s .. i end return 1";
    assert_eq!(run(&mut scripts(), source), "1");
}

#[test]
fn a_growing_string_stays_on_the_event_loop() {
    let mut scripts = Scripts::new(Limits { time: LIMITS.time, ..Limits::EVENT_LOOP });
    scripts.use_step_clock();
    let source = "local s = '' for i = 1, 4000 do s = s .. 'ten bytes.' end return #s";
    assert_eq!(run(&mut scripts, source), "40000");
}

#[test]
fn the_deepest_reply_can_be_decoded() {
    let source = b"local t = 1 for i = 1, 64 do t = {t} end return t";
    let reply = run_within(&mut scripts(), source, &[]).unwrap();
    let mut bytes = Vec::new();
    reply.encode(&mut bytes);
    assert_eq!(Reply::decode(&bytes), Some(reply));
}

#[test]
fn a_script_cannot_catch_the_abort_of_a_command() {
    check(
        "redis.pcall('abort') return 1 => !-STORELIMIT too much, not executed
        pcall(redis.call, 'abort') return 1 => !-STORELIMIT too much, not executed",
    );
}

#[test]
fn sources_that_compile_slowly_are_refused() {
    let mut scripts = scripts();
    assert_aborted(&mut scripts, &" ".repeat(LIMITS.source_bytes + 1), "size limit of 64 KiB");
    assert_aborted(&mut scripts, &format!("return a{}", " or a".repeat(2100)), "branches");
    let scopes = format!("function f(a{})", ",a".repeat(190)).repeat(60);
    assert_aborted(&mut scripts, &format!("{scopes} return b{}", "+b".repeat(9000)), "variables");
    let line = "if ARGV[1] == 'b' and KEYS[1] then local a = redis.call('get', KEYS[1], 1) end\n";
    assert_eq!(run(&mut scripts, &line.repeat(LIMITS.source_bytes / line.len())), "nil");
    assert!(run(&mut scripts, &"(".repeat(10_000)).contains("too many syntax levels"));
}

#[test]
fn the_cache_of_compiled_scripts_is_bounded() {
    let mut scripts = scripts();
    let mut drops = 0;
    for number in 0..4 * MAX_CACHE_BYTES / 50_000 {
        let source = format!("return #'{number:050000}'");
        assert_eq!(run(&mut scripts, &source), "50000");
        match scripts.machine.take() {
            Some(machine) => scripts.machine.put(machine),
            None => drops += 1,
        }
    }
    assert!((2..=4).contains(&drops), "{drops}");
}

/// Runs on half of a thread's default stack size.
#[test]
fn deep_recursion_is_an_error() {
    let deepest = |call| {
        format!(
            "local t = {{}} for i = 1, 999 do t = {{t = t}} end
            local function down(n) if n > 0 then return pcall(down, n - 1) end pcall({call}) end
            for n = 200, 195, -1 do down(n) end down(190)"
        )
    };
    assert_aborted(&mut scripts(), &(deepest("cjson.encode, t") + " down(0)"), "100 nested");
    let tests = move || {
        // Each nested object counts as a call, so Lua's own limit is reached first.
        assert_eq!(run(&mut scripts(), &deepest("cjson.encode, t")), "nil");
        for (call, limit) in [
            ("cjson.decode, ('['):rep(999)", "100 nested"),
            (r"cmsgpack.unpack, ('\145'):rep(1e5)", "100 nested"),
            ("string.find, ('a'):rep(999), ('a?'):rep(999)", "100 nested"),
            (r"cmsgpack.unpack, ('\144'):rep(1e4)", "8000 results"),
        ] {
            assert_aborted(&mut scripts(), &deepest(call), limit);
        }
        check(
            "local function f() return 1 + f() end f() => -ERR user_script:1: stack overflow @1.
            local t = {} setmetatable(t, {__index=function() return t.x end}) return t.x
            => -ERR user_script:1: C stack overflow @1.",
        );
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(tests).unwrap().join().unwrap();
}

#[test]
fn loaded_strings_have_the_limits_of_scripts() {
    for source in [
        "pcall(loadstring('while true do end'))",
        "while true do loadstring('return 1') end",
        "pcall(loadstring, 'return a' .. (' or a'):rep(1e5))",
    ] {
        assert_aborted(&mut scripts(), source, "");
    }
}

#[test]
fn huge_counts_are_errors() {
    check(
        "unpack({}, -2^31, 2^31 - 1) => -ERR user_script:1: too many results to unpack @1.
        unpack({}, 0, '2147483647') => -ERR user_script:1: too many results to unpack @1.
        string.format('', unpack({}, 1, 1000))
        => -ERR user_script:1: too many arguments to 'format' @1.
        table.insert({}, 2^31, 1) => -ERR user_script:1: position out of bounds @1.
        table.insert({}, 0/0, 1) => -ERR user_script:1: position out of bounds @1.",
    );
    // Try counts around the maximum number of values that Lua and mlua can hold.
    let mut scripts = scripts();
    for count in (8950..9010).step_by(3) {
        let source = format!(
            "local t = {{}} for i = 1, {count} do t[i] = 'echo' end
            pcall(function() redis.call(unpack(t)) end)
            pcall(function() cmsgpack.pack(unpack(t)) end)
            return unpack(t)"
        );
        let found = run(&mut scripts, &source);
        assert!(found == "'echo'" || found.contains("-ERR"), "{count}: {found}");
    }
}

#[test]
fn nothing_outside_of_the_sandbox_is_reachable() {
    let mut scripts = scripts();
    let names = "io package require module debug load loadfile dofile setfenv \
        getfenv newproxy coroutine print gcinfo call_with_handler";
    for name in names.split(' ') {
        for source in [format!("return {name}"), format!("loadstring('return {name}')()")] {
            let found = run(&mut scripts, &source);
            assert!(found.contains("nonexistent global variable"), "{source}: {found}");
        }
    }
    assert_eq!(run(&mut scripts, "return loadstring(string.dump(function() end)) == nil"), "1");
    let of_os =
        "local names = {} for name in pairs(os) do names[#names + 1] = name end return names";
    assert_eq!(run(&mut scripts, of_os), "['clock']");
    let bytecode = mlua::Lua::new().load("return 1").into_function().unwrap().dump(false);
    let refusal = scripts.compile(&sha(&bytecode), &bytecode).unwrap_err();
    assert!(show(&refusal).starts_with("-ERR Error compiling script"), "{refusal:?}");
}

#[test]
fn no_script_changes_what_another_sees() {
    let mut scripts = scripts();
    let attempts = [
        "x = 1",
        "function f() end",
        "redis = nil",
        "KEYS = {}",
        "_G.x = 1",
        "redis.call = type",
        "string.len = type",
        "rawset(_G, 'x', 1)",
        "rawset(cjson, 'x', 1)",
        "rawget(_G, 'math').x = 1",
        "table.insert(math, 1)",
        "table.insert(_G, 1, 1)",
        "select(2, pairs(math)).x = 1",
        "select(2, pairs(getmetatable(''))()).x = 1",
        "rawset(getmetatable(_G), 'x', 1)",
        "setmetatable(_G, nil)",
        "setmetatable(string, {})",
        "getmetatable(_G).__index.x = 1",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.len = type",
        "rawset(getmetatable(''), '__add', type)",
        "setmetatable('', {})",
        "setmetatable(cjson.null, {})",
        "setmetatable({}, {__newindex=redis}).x = 1",
    ];
    for source in attempts {
        let found = run(&mut scripts, source);
        assert!(found.starts_with("-ERR") && !found.contains("compiling"), "{source}: {found}");
    }
    let changes = "KEYS[1] = 'x' ARGV.x = 1 redis.setresp(3) tostring({}) math.randomseed(5)";
    assert_eq!(run(&mut scripts, changes), "nil");
    let look = "return {KEYS[1], ARGV.x == nil, redis.call('get') == false, tostring({}),
        math.random(100) ~= 53 or math.random(100) ~= 28, next(_G) == nil, ('ab'):len()}";
    assert_eq!(run(&mut scripts, look), "['k' 1 1 'table: 0x00000001' 1 1 2]");
}
