//! Tests the libraries. Functions that replace Lua's own are compared with the originals.

use bytes::Bytes;
use model::transaction::Reply;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::{check, run_within, scripts};

#[test]
fn cjson_encodes() {
    check(
        r#"
        return cjson.encode({1, {}, {a='/"\127\0\n\200'}})
        => '[1,{},{"a":"\/\"\u007f\u0000\n<c8>"}]'
        return cjson.encode({1e15, 0.1, 1/3, cjson.null}) => '[1e+15,0.1,0.33333333333333,null]'
        return cjson.encode({[1]=true, [3]=false}) => '[true,null,false]'
        return cjson.encode({[1.5]=1}) => '{"1.5":1}'
        cjson.encode({[50]=2})
        => -ERR user_script:1: Cannot serialise table: excessively sparse array @1.
        cjson.encode({[true]=1})
        => -ERR user_script:1: Cannot serialise boolean: table key must be a number or string @1.
        cjson.encode(0/0) => -ERR user_script:1: Cannot serialise number: must not be NaN or Inf @1.
        cjson.encode(type) => -ERR user_script:1: Cannot serialise function: type not supported @1.
        local t = {} t.t = t cjson.encode(t)
        => -ERR user_script:1: Cannot serialise, excessive nesting (1001) @1.
        local t = {1} return cjson.encode({t, {t}, t}) => '[[1],[[1]],[1]]'
        "#,
    );
}

#[test]
fn cjson_decodes() {
    check(
        r#"
        return cjson.decode(' [1, -2.5e1, "a", true, [], {"a": 1}] ') => [1 -25 'a' 1 [] []]
        return cjson.decode('{"a": {"b": null}}').a.b == cjson.null => 1
        return cjson.decode([["\u00e9\ud83d\ude00\/\n"]]) => '<c3><a9><f0><9f><98><80>/<0a>'
        return cjson.decode('[0x10, +1, 01]') => [16 1 1]
        cjson.decode('') => -ERR user_script:1: Expected value but found T_END at character 1 @1.
        cjson.decode('[1,]')
        => -ERR user_script:1: Expected value but found T_ARR_END at character 4 @1.
        cjson.decode('{a')
        => -ERR user_script:1: Expected object key string but found invalid token at character 2 @1.
        cjson.decode('{"a" 1}')
        => -ERR user_script:1: Expected colon but found T_NUMBER at character 6 @1.
        cjson.decode('1 2')
        => -ERR user_script:1: Expected the end but found T_NUMBER at character 3 @1.
        cjson.decode('"a')
        => -ERR user_script:1: Expected value but found unexpected end of string at character 3 @1.
        return (pcall(cjson.decode, [["\ud800"]])) => nil
        cjson.decode(('['):rep(1e5))
        => -ERR user_script:1: Found too many nested data structures (1001) at character 1001 @1.
        "#,
    );
}

#[test]
fn cmsgpack_packs_and_unpacks() {
    check(
        r"
        return cmsgpack.pack({}, 1.5, -33, {a=1}, nil)
        => '<90><ca>?<c0><00><00><d0><df><81><a1>a<01><c0>'
        return cmsgpack.pack(2^40, 300, true) => '<cf><00><00><01><00><00><00><00><00><cd><01>,<c3>'
        return {cmsgpack.unpack(cmsgpack.pack(-1, -200, -2^40, {1, {'a'}}))}
        => [-1 -200 -1099511627776 [1 ['a']]]
        return cmsgpack.unpack(cmsgpack.pack({a=0.1})).a == 0.1 => 1
        local s = ('x'):rep(70000) return cmsgpack.unpack(cmsgpack.pack(s)) == s => 1
        return cmsgpack.pack({1, {[2]=3}}, {4, a=5}) => '<92><01><81><02><03><82><01><04><a1>a<05>'
        local t = {} for i = 2, 21 do t[i] = 0 end return cmsgpack.pack(7, t):sub(1, 4)
        => '<07><de><00><14>'
        local t = {} t[1] = t return #cmsgpack.pack(t) => 17
        return {cmsgpack.unpack_one('\1\2')} => [1 1]
        return {cmsgpack.unpack_limit('\1\2\3', 2, 1)} => [-1 2 3]
        cmsgpack.unpack('\221\255\255\255\255') => -ERR user_script:1: Missing bytes in input. @1.
        cmsgpack.unpack('\193') => -ERR user_script:1: Bad data format in input. @1.
        cmsgpack.unpack('\129\192\1') => -ERR user_script:1: table index is nil @1.
        ",
    );
}

#[test]
fn struct_bit_and_math_work() {
    check(
        r"
        return struct.pack('>I2sc0x<h', 258, 'a', 'bc', -2) => '<01><02>a<00>bc<00><fe><ff>'
        return {struct.unpack('>I2s<h', '\1\2a\0\254\255')} => [258 'a' -2 7]
        return {struct.unpack('Bc0', '\2abc')} => ['ab' 4]
        return struct.unpack('!bd', struct.pack('!bd', 1, 2), 1) => 1
        return {struct.size('!bi'), struct.size('bl'), (struct.unpack('f', struct.pack('f', 3)))}
        => [8 9 3]
        struct.unpack('i', 'a')
        => -ERR user_script:1: bad argument #2 to 'unpack' (data string too short) @1.
        return {bit.tohex(255, -4), bit.tohex(-1), bit.tohex(1, -2^31)}
        => ['00FF' 'ffffffff' '00000001']
        return {bit.tobit(2^32 + 1.5), bit.band('3', 1), bit.bor(1, 2, 4), bit.bnot(0)}
        => [2 1 7 -1]
        return {bit.lshift(1, 33), bit.rshift(-1, 28), bit.arshift(-16, 2), bit.ror(1, 1)}
        => [2 15 -4 -2147483648]
        math.randomseed(5) return {math.random(100), math.random(1, 100)} => [53 28]
        math.random(0) => -ERR user_script:1: bad argument #1 to 'random' (interval is empty) @1.
        ",
    );
}

#[test]
fn the_guarded_functions_of_lua_work() {
    check(
        r"
        local t = {2} table.insert(t, 3) table.insert(t, 1, 1) return t => [1 2 3]
        local t = {1, 2, 3} return {table.remove(t, 1), table.remove(t), t} => [1 3 [2]]
        local t = {2, 3, 1} table.sort(t) return t => [1 2 3]
        local t = {2, 3, 1} table.sort(t, function(a, b) return a > b end) return t => [3 2 1]
        return table.foreachi({5, 6}, function(i, v) if i == 2 then return v end end) => 6
        return {table.concat({1, 'b', 2.5}, ', '), table.concat({1, 2, 3}, '', 2)}
        => ['1, b, 2.5' '23']
        return {unpack({1, 2, 3}, 2)} => [2 3]
        return {('ab'):rep(2), ('a'):rep(-1), (''):rep(1e15)} => ['abab' '' '']
        return {('aB'):upper(), ('aB'):lower(), ('ab'):reverse()} => ['AB' 'ab' 'ba']
        return {('a.b'):find('.', 1, true)} => [2 2]
        return {('a=1'):gsub('%w', {a='x'})} => ['x=1' 2]
        return {tostring(1.5), tostring(nil), tostring({})} => ['1.5' 'nil' 'table: 0x00000001']
        return tostring(setmetatable({}, {__tostring=function() return 'it' end})) => 'it'
        local began = os.clock() while os.clock() < began + 0.001 do end return began < 0.001 => 1
        return {rawget(_G, 'none') == nil, rawget(_G, 'KEYS'), rawset({}, 1, 2)} => [1 ['k'] [2]]
        local s = 'x' for i = 1, 22 do s = s .. s end return #s => 4194304
        local s = ('x'):rep(2^20) return #string.format('%s%s', s, s .. s .. s) => 4194304
        ",
    );
}

/// A script that calls each pattern function with `ARGV`: a text, a pattern, a replacement and a
/// position.
const PATTERN_FUNCTIONS: &str = r"
    local text, pattern, with, position = unpack(ARGV)
    local out = ''
    local function note(is_ok, ...)
      local values = is_ok and {...} or {'error'}
      for i = 1, #values do out = out .. ',' .. values[i] end
      out = out .. ';'
    end
    note(pcall(string.find, text, pattern, position))
    note(pcall(string.match, text, pattern, position))
    note(pcall(string.gsub, text, pattern, with))
    note(pcall(string.gsub, text, pattern, with, position))
    note(pcall(string.gsub, text, pattern, function(a, b) return a ~= 'a' and a .. (b or '-') end))
    note(pcall(function() for a, b in text:gmatch(pattern) do note(true, a, b) end end))
    return out";

fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(35), failure_persistence: None, ..Config::with_cases(3000) }
}

#[test]
fn patterns_match_as_in_lua() {
    let pieces = [
        "a", "b", ".", "%a", "%D", "%s", "[ab]", "[^a]", "[a-c]", "[%d-]", "[]]", "*", "+", "-",
        "?", "(", ")", "()", "(a*)", "(.-)", "^", "$", "%1", "%b()", "%f[a]", "%", "[", "]", "%z",
    ];
    let pattern = prop::collection::vec(prop::sample::select(pieces.to_vec()), 0..6);
    let cases = (r"[aab1 ()\]\x00-]{0,8}", pattern, "(x|%0|%1|%2|%%|%){0,2}", -3..6_i32);
    let scripts = std::cell::RefCell::new(scripts());
    let lua = mlua::Lua::new();
    let original = lua.load(PATTERN_FUNCTIONS).into_function().unwrap();
    proptest!(seeded(), |((text, pattern, with, position) in cases)| {
        let words = [text, pattern.concat(), with, position.to_string()];
        lua.globals().set("ARGV", words.clone()).unwrap();
        let expected: mlua::LuaString = original.call(()).unwrap();
        let source = PATTERN_FUNCTIONS.as_bytes();
        let words = words.map(Bytes::from);
        let found = run_within(&mut scripts.borrow_mut(), source, &words);
        scripts.borrow_mut().take_cpu_time();
        prop_assert_eq!(found, Ok(Reply::bulk(expected.as_bytes())));
    });
}

#[test]
fn numbers_are_printed_as_in_c_and_without_loss() {
    let lua = mlua::Lua::new();
    let tostring: mlua::Function = lua.globals().get("tostring").unwrap();
    let numbers = prop_oneof![
        prop::num::f64::NORMAL,
        (any::<i32>(), -20..20).prop_map(|(digits, power)| f64::from(digits) * 10_f64.powi(power)),
    ];
    proptest!(seeded(), |(number in numbers)| {
        prop_assert_eq!(crate::numbers::format_significant(number, 14), tostring.call::<String>(number).unwrap());
        prop_assert_eq!(crate::numbers::format_argument(number).parse(), Ok(number));
    });
}

#[test]
fn decoders_survive_any_input() {
    let source = b"pcall(cjson.decode, ARGV[1]) pcall(cmsgpack.unpack, ARGV[2])
        pcall(struct.unpack, ARGV[3], ARGV[2]) pcall(struct.pack, ARGV[3], 1, 'ab', -1e30)
        pcall(struct.size, ARGV[3]) return 1";
    let json = r#"(\[|\]|\{|\}|"|\\|u|d8|00|:|,|1|-|null|e){0,12}"#;
    let inputs = (json, prop::collection::vec(any::<u8>(), 0..24), "[<>!bHlidfxcs0-9]{0,8}");
    let scripts = std::cell::RefCell::new(scripts());
    proptest!(seeded(), |((json, bytes, format) in inputs)| {
        let words = [json.into(), bytes.into(), format.into()];
        let found = run_within(&mut scripts.borrow_mut(), source, &words);
        scripts.borrow_mut().take_cpu_time();
        prop_assert_eq!(found, Ok(Reply::Integer(1)));
    });
}

#[test]
fn encoders_tell_arrays_from_records_without_a_first_element() {
    check(
        r#"return cjson.encode{{}, {[2]=1}, {a=0}, {[0]=-7}} => '[{},[null,1],{"a":0},{"0":-7}]'
        local t = cjson.decode(cjson.encode{[2]='b', [3]='c', a='a'}) return {t['2'], t['3'], t.a}
        => ['b' 'c' 'a']
        return cjson.encode{1e14 - 1, 1e14, -0.0 * #ARGV} => '[99999999999999,1e+14,-0]'
        return cmsgpack.pack({}, {[2]=1}, {a=1}, {7}) => '<90><81><02><01><81><a1>a<01><91><07>'"#,
    );
}
