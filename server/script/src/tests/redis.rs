//! Tests the `redis` library, value conversions and errors. The expected results are those of Redis
//! 7.2.

use std::time::Duration;

use model::transaction::{Interpreter, Purpose, Reply, Script};

use super::{check, run, run_within, scripts, sha, show};
use crate::Scripts;
use crate::limits::STEP_TIME;

#[test]
fn results_become_replies() {
    check(
        r"
        return {KEYS[1], #KEYS, ARGV[1], ARGV[2] + 1} => ['k' 1 'a' 8]
        return {3.9, -3.9, true, false, 'a\0', nil, 2} => [3 -3 1 nil 'a<00>']
        return {1e30, 0/0} => [-9223372036854775808 -9223372036854775808]
        return => nil
        return 1, 2 => 1
        return {cjson.null, type, {}} => [nil nil []]
        return {{ok='a\r\nb'}, {err='a\r\nb'}, {err=1}, {ok=1}} => [+a  b -a  b [] []]
        return {{double=0.1}, {double=3}, {double=1/0}, {double=0/0}} => [,0.1 ,3 ,inf ,nan]
        return {{map={a=1}}, {set={a=1}}, {big_number='12'}} => [{'a':1} ~['a'] '12']
        return {verbatim_string={format='txt', string='hi'}} => =hi
        return setmetatable({}, {__index=function() return 'x' end}) => []
        redis.setresp(3) return {true, false} => [true false]
        return {true, false} => [1 nil]
        ",
    );
}

#[test]
fn call_converts_arguments_and_replies() {
    check(
        r"
        return redis.call('echo', 1, 0.1, 1e9, 1e17)
        => ['1' '0.1' '1000000000' '100000000000000000']
        return redis.call('echo', 1e19, 2^63, 1/0) => ['1e+19' '9223372036854776000' 'inf']
        return redis.call('echo', 1.5e-7, 1e-5, 0.000123456) => ['1.5e-7' '0.00001' '1.23456e-4']
        return redis.call('echo', 12.3456789012, '\0\255') => ['12.3456789012' '<00><ff>']
        return {redis.call('set').ok, redis.call('get') == false, redis.call('incr')} => ['OK' 1 42]
        return {redis.call('hgetall'), redis.call('info')} => [['f' 'v'] 'lines']
        redis.setresp(3) return {type(redis.call('get')), redis.call('hgetall').map.f}
        => ['nil' 'v']
        redis.setresp(3) return {redis.call('hgetall'), redis.call('info')} => [{'f':'v'} =lines]
        local call = redis.call return call('incr') => 42
        local t = {} for i = 1, 7999 do t[i] = 'w' end return #redis.pcall('echo', 1, 2, unpack(t)) => 8001
        ",
    );
}

#[test]
fn errors_are_worded_as_in_redis() {
    check(
        r"
        return redis.call('bad') => -WRONGTYPE no @1.
        return redis.pcall('bad') => -WRONGTYPE no
        return redis.pcall('bad').err => 'WRONGTYPE no'
        return {pcall(redis.call, 'bad')} => [nil 'WRONGTYPE no']
        return {xpcall(function() redis.call('bad') end, type)} => [nil 'table']
        return {xpcall(function() return 1, 2 end, type)} => [1 1 2]
        local t = {} for i = 1, 7999 do t[i] = 1 end return #{unpack(t)} => 7999
        return select('#', pcall(unpack, {}, 1, 100)) => 101
        return {pcall(error, 'x')} => [nil 'x']
        return {pcall(error, {code=3})} => [nil []]
        return {pcall(table.concat, {{}})}
        => [nil 'user_script:1: invalid value (table) at index 1 in table for 'concat'']
        return {pcall(table.sort, {1, 'a'})} => [nil 'attempt to compare string with number']
        redis.call() => -ERR Please specify at least one argument for this redis lib call @1.
        redis.call('get', {})
        => -ERR Lua redis lib command arguments must be strings or integers @1.
        error('a\r\nb') => -ERR user_script:1: a  b @1.
        error('boo', 0) => -ERR boo @1.
        error({err='MY boo'}) => -MY boo @1.
        error({}) => -ERR unknown error @1.
        error() => -ERR nil @1.
        return x
        => -ERR user_script:1: Script attempted to access nonexistent global variable 'x' @1.
        string.rep()
        => -ERR user_script:1: bad argument #1 to 'rep' (string expected, got no value) @1.
        retur 1 => -ERR Error compiling script (new function): user_script:1: '=' expected near '1'
        ",
    );
    let mut scripts = scripts();
    assert_eq!(run(&mut scripts, "\n\nreturn redis.call('bad')"), "-WRONGTYPE no @3.");
    let message = "-ERR user_script:2: too many results to unpack @2.";
    assert_eq!(run(&mut scripts, "\nunpack({}, 1, 1e6)"), message);
}

#[test]
fn loadstring_compiles_source_text() {
    check(
        r#"return loadstring("return redis.call('echo', ...)")('a') => ['a']
        return select(2, loadstring('retur 1', '=x')) == "x:1: '=' expected near '1'" => 1
        return select(2, pcall(loadstring('error(1)'))) == '[string "error(1)"]:1: 1' => 1
        return pcall(loadstring('x = 1')) == false => 1"#,
    );
}

#[test]
fn the_other_functions_of_redis_exist() {
    check(
        r"
        return redis.error_reply('boo') => -ERR boo
        return redis.error_reply('-MY boo\r\n') => -MY boo
        return redis.error_reply(1) => -ERR wrong number or type of arguments
        return redis.status_reply('FINE') => +FINE
        return redis.sha1hex(1) => '356a192b7913b04c54574d18c28d46e6395428ab'
        return redis.log(redis.LOG_WARNING, 'a', 'b') => nil
        return redis.log(9, 'a') => -ERR Invalid debug level. @1.
        return redis.setresp(4) => -ERR RESP version must be 2 or 3. @1.
        return {redis.replicate_commands(), redis.set_repl(redis.REPL_ALL)} => [1]
        return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM} => ['7.4.0' 459776]
        ",
    );
}

#[test]
fn compiling_runs_nothing() {
    let mut scripts = scripts();
    let mut compile = |source: &[u8]| scripts.compile(&sha(source), source).map_err(|it| show(&it));
    assert_eq!(compile(b"while true do end"), Ok(()));
    assert!(compile(b"while").unwrap_err().starts_with("-ERR Error compiling script"));
}

#[test]
fn a_server_without_scripts_has_no_lua_state() {
    fn is_send(_: &impl Send) {}
    let mut scripts = Scripts::default();
    is_send(&scripts);
    assert_eq!(scripts.take_cpu_time(), Duration::ZERO);
    assert!(scripts.machine.take().is_none());
}

#[test]
fn without_the_clock_runs_are_repeatable() {
    let source = b"for i = 1, 1000 do end return {math.random(1e9), tostring({}), tostring(type)}";
    let two_runs = || {
        let mut scripts = scripts();
        [(); 2].map(|()| (run_within(&mut scripts, source, &[]).unwrap(), scripts.take_cpu_time()))
    };
    let [first, second] = two_runs();
    assert_ne!(first.0, second.0, "each run has other random numbers");
    assert!(first.1 > Duration::ZERO);
    assert_eq!([first, second], two_runs());
}

#[test]
fn each_run_without_arguments_gets_new_empty_tables() {
    let mut scripts = scripts();
    let mut run = |source: &str, purpose| {
        let (sha, source) = (&sha(source.as_bytes()), source.as_bytes());
        let script = Script { sha, source, purpose, keys: &[], arguments: &[] };
        show(&scripts.run(script, &mut super::command).unwrap())
    };
    for source in [
        "KEYS[#KEYS + 1] = 1 ARGV[#ARGV + 1] = 2 return {KEYS, _G.ARGV}",
        "table.insert(rawget(_G, 'KEYS'), 1) table.insert(rawget(_G, 'ARGV'), 2)
        return {KEYS, ARGV}",
        "local all = {} for name, value in pairs(_G) do all[name] = value end
        table.insert(all.KEYS, 1) table.insert(all.ARGV, 2) return {KEYS, ARGV}",
    ] {
        assert_eq!([(); 2].map(|()| run(source, Purpose::Eval)), ["[[1] [2]]"; 2], "{source}");
    }
    assert!(run("return KEYS", Purpose::Register).contains("nonexistent global variable"));
    let source = "redis.register_function('f', function(keys, args)
        return {keys, args, rawget(_G, 'KEYS') == nil} end)";
    let call = Purpose::Call { rank: 0, command: &[], began_ms: 0 };
    assert_eq!(run(source, call), "[[] [] 1]");
}

#[test]
fn a_run_without_arguments_does_not_see_those_of_the_previous_run() {
    let mut scripts = scripts();
    let (source, words) = (b"return {KEYS, ARGV}", ["a".into()]);
    for (keys, arguments, expected) in [
        (&words[..], &words[..], "[['a'] ['a']]"),
        (&words, &[], "[['a'] []]"),
        (&[], &words, "[[] ['a']]"),
        (&[], &[], "[[] []]"),
    ] {
        let script = Script { sha: "", source, purpose: Purpose::Eval, keys, arguments };
        assert_eq!(show(&scripts.run(script, &mut super::command).unwrap()), expected);
    }
}

/// The strings are garbage after each call, so later ones reuse their addresses.
#[test]
fn call_passes_the_right_strings_across_collections() {
    let source = "for i = 1, 3000 do
          local text = ('x'):rep(100) .. i
          local reply = redis.call('echo', text, text)
          assert(reply[1] == text and reply[2] == text)
        end";
    let mut scripts = scripts();
    assert_eq!(run(&mut scripts, source), "nil");
    assert!(scripts.machine.take().unwrap().meter.collections() > 3);
}

#[test]
fn only_the_first_of_many_results_is_kept() {
    check("local t = {} for i = 1, 7999 do t[i] = i end return unpack(t) => 1");
}

#[test]
fn starting_a_run_takes_few_steps() {
    let library = b"redis.register_function('f', function() end)";
    let call = Purpose::Call { rank: 0, command: &[], began_ms: 0 };
    for (source, purpose, max_steps) in [(&b""[..], Purpose::Eval, 22), (library, call, 55)] {
        let mut scripts = scripts();
        let script = Script { sha: "", source, purpose, keys: &[], arguments: &[] };
        for _ in 0..1000 {
            assert_eq!(scripts.run(script, &mut super::command), Ok(Reply::Nil));
        }
        let time = scripts.take_cpu_time();
        assert!(time < 1000 * max_steps * STEP_TIME, "{purpose:?}: {time:?}");
    }
}
