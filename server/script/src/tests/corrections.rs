//! Tests the patches in `build.rs` and the other protections listed in
//! `docs/reference/security.md`.

use bytes::Bytes;
use mlua::{Function, Lua};
use model::transaction::Reply;

use super::{LIMITS, check, run_within, scripts};
use crate::limits::Limits;

/// Keys with the same hash fill consecutive slots of a table, so the traversal order reveals
/// collisions without measuring time.
#[test]
fn strings_that_differ_anywhere_do_not_collide() {
    let source = b"local t, last, neighbours = {}, 0, 0
        for i, key in ipairs(ARGV) do t[key] = i end
        for _, i in pairs(t) do
          if math.abs(i - last) == 1 then neighbours = neighbours + 1 end
          last = i
        end
        return neighbours";
    let mut scripts = scripts();
    for (length, at) in [32, 33, 40, 495].into_iter().flat_map(|n| (0..n).map(move |at| (n, at))) {
        let string = |id| Bytes::from([vec![0; at], vec![id], vec![0; length - at - 1]].concat());
        let reply = run_within(&mut scripts, source, &Vec::from_iter((0..130).map(string)));
        assert!(matches!(reply, Ok(Reply::Integer(..40))), "byte {at} of {length}: {reply:?}");
        scripts.take_cpu_time();
    }
}

#[test]
fn thousands_of_arguments_may_differ_only_in_an_id() {
    let jobs = Vec::from_iter((0..5000).map(|id| Bytes::from(format!("{id:x<495}"))));
    assert_eq!(run_within(&mut scripts(), b"return #ARGV", &jobs), Ok(Reply::Integer(5000)));
}

/// CVE-2025-49844. Scripts have no `load`, so this needs a Lua without the sandbox.
#[test]
fn chunk_name_survives_a_collection_during_compilation() {
    let source = "local others = {}
        return load(function()
          collectgarbage()
          for i = 1, 1000 do others[#others + 1] = tostring(1e6 + #others) end
        end)";
    let lua = Lua::new();
    let chunk: Function = lua.load(source).eval().unwrap();
    assert_eq!(chunk.info().source.as_deref(), Some("=(load)"));
}

/// CVE-2024-46981 and CVE-2025-49844.
#[test]
fn a_script_cannot_run_the_collector() {
    check(
        "local t = setmetatable({{}}, {__mode='v'}) collectgarbage() return #t => 1
        return {rawget(_G, 'newproxy') == nil, rawget(_G, 'load') == nil} => [1 1]",
    );
}

/// CVE-2025-46817.
#[test]
fn extreme_integer_indexes_do_not_overflow() {
    check(
        "local t = {1, 2} return {t[-2^31] == nil, t[2^31 - 1] == nil} => [1 1]
        unpack({1}, -1, 2^31 - 1) => -ERR user_script:1: too many results to unpack @1.
        unpack({1}, -2^31, -2) => -ERR user_script:1: too many results to unpack @1.",
    );
}

/// CVE-2025-46818.
#[test]
fn the_basic_types_have_no_metatable_to_change() {
    for value in ["nil", "true", "1", "type", "cjson.null"] {
        check(&format!(
            "return {{pcall(setmetatable, {value}, {{}}) or 0, getmetatable({value}) or 0}} => [0 0]"
        ));
    }
}

/// CVE-2025-46819: the lexer counts the `=` of a long bracket in an int, and doubles that.
#[test]
fn longest_long_bracket_is_lexed_correctly() {
    const { assert!(Limits::full(LIMITS.time).source_bytes < 1 << 29) };
    let level = "=".repeat(LIMITS.source_bytes / 2 - 8);
    check(&format!("return [{level}[a]{level}] => 'a'"));
}

#[test]
fn integers_become_the_same_text_as_with_the_general_format() {
    check(
        "local zero = 0 return {1 .. '', -7 .. '', zero .. '', -zero .. '', 2.5 .. '', 1/0 .. ''}
        => ['1' '-7' '0' '-0' '2.5' 'inf']
        return {tostring(1e14 - 1), tostring(1 - 1e14), tostring(1e14), tostring(-2^63)}
        => ['99999999999999' '-99999999999999' '1e+14' '-9.2233720368548e+18']",
    );
}
