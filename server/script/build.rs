//! Patches Lua 5.1.5, which is no longer maintained upstream.
//!
//! mlua builds the sources of the `lua-src` crate into a static library. This script compiles
//! most of those files again, with patches. They are linked as a whole archive ahead of that
//! library, so the linker never picks the originals. `src/tests/corrections.rs` fails if it does.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

/// The files to compile: Lua's core, and the libraries that scripts call most. They form a single
/// translation unit, as in Lua's own `all.c`, so that the compiler can inline calls between them.
const FILES: &str = "lapi.c lcode.c ldebug.c ldo.c ldump.c lfunc.c lgc.c llex.c lmem.c lobject.c \
    lopcodes.c lparser.c lstate.c lstring.c ltable.c ltm.c lundump.c lvm.c lzio.c lauxlib.c \
    lbaselib.c ltablib.c";

/// The files to patch, each with a list of texts and their replacements.
const PATCHES: &[(&str, &[(&str, &str)])] = &[
    // Lua hashes at most 32 bytes of a string. Long strings that differ only in the remaining bytes
    // all collide, so interning them takes quadratic time.
    ("lstring.c", &[("for (l1=l; l1>=step; l1-=step)", HASH_ALL_BYTES)]),
    // CVE-2025-49844: the name of a chunk must be on the stack, or the collector may free it.
    (
        "lparser.c",
        &[
            (
                "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
                "setsvalue2s(L, L->top, luaS_new(L, name)); incr_top(L); \
                 luaX_setinput(L, &lexstate, z, rawtsvalue(L->top - 1));",
            ),
            ("close_func(&lexstate);", "close_func(&lexstate); L->top--;"),
        ],
    ),
    (
        "lvm.c",
        &[
            // Lua compares strings one zero-terminated segment at a time, which is up to 200 times
            // slower.
            ("int temp = strcoll(l, r);", COMPARE_BYTES),
            // Scripts often build keys from integers, which `sprintf` formats ten times faster than
            // floating-point numbers.
            ("lua_number2str(s, n);", FORMAT_INTEGERS),
            // Lua tests for hooks before every instruction. Only the count hook is ever installed.
            ("(L->hookmask & (LUA_MASKLINE | LUA_MASKCOUNT))", "(L->hookmask & LUA_MASKCOUNT)"),
            (" || L->hookmask & LUA_MASKLINE", ""),
        ],
    ),
    // Lua starts a full collection by finishing the current cycle. If no cycle is in progress, it
    // still sweeps all objects, which frees nothing and costs as many cache misses as the real
    // sweep. Skip that sweep.
    (
        "lgc.c",
        &[
            ("if (g->gcstate <= GCSpropagate) {", "if (g->gcstate == GCSpropagate) {"),
            ("lua_assert(g->gcstate != GCSpause && g->gcstate != GCSpropagate);", ""),
            (
                "while (g->gcstate != GCSfinalize) {",
                "while (g->gcstate != GCSfinalize && g->gcstate != GCSpause) {",
            ),
        ],
    ),
    // CVE-2025-46817: the computation overflows for the smallest index.
    ("ltable.c", &[("cast(unsigned int, key-1) <", "cast(unsigned int, key)-1 <")]),
    // `library_state.lua` needs `debug.getupvalue`, but mlua opens the `debug` library only through
    // an unsafe function. That file removes the library again, and scripts never see it.
    ("ltablib.c", &[(OPEN_TABLE_LIBRARY, OPEN_DEBUG_AND_TABLE_LIBRARIES)]),
    // Turn `xpcall` into `call_with_handler(handler, function, ...)`, which passes arguments and
    // keeps only the first result. `sandbox.lua` can then start a run without a wrapper. Scripts
    // get another `xpcall` from that file.
    (
        "lbaselib.c",
        &[
            (PREPARE_XPCALL, ""),
            ("lua_pcall(L, 0, LUA_MULTRET, 1)", "lua_pcall(L, lua_gettop(L) - 2, 1, 1)"),
            ("\"xpcall\"", "\"call_with_handler\""),
        ],
    ),
    // Raise the stack limit. In Redis, `redis.call` accepts the 7,999 values that `unpack` can
    // return, plus further arguments. mlua needs a stack slot for each argument, and some slots of
    // its own. The limit must stay below 10,000, where Lua's pseudo-indexes begin.
    ("lapi.c", &[("#include \"lvm.h\"", LARGER_STACK), INLINE_STACK_ACCESS]),
];

/// Inlines `index2adr`, the lookup of a stack slot, which is most of the work of a Lua API call.
const INLINE_STACK_ACCESS: (&str, &str) =
    ("static TValue *index2adr", "static inline __attribute__((always_inline)) TValue *index2adr");

const PREPARE_XPCALL: &str = "lua_settop(L, 2);
  lua_insert(L, 1);  /* put error function under function to be called */";

const OPEN_TABLE_LIBRARY: &str = "luaL_register(L, LUA_TABLIBNAME, tab_funcs);";
const OPEN_DEBUG_AND_TABLE_LIBRARIES: &str =
    "luaopen_debug(L); lua_pop(L, 1); luaL_register(L, LUA_TABLIBNAME, tab_funcs);";

const LARGER_STACK: &str = "#include \"lvm.h\"\n#undef LUAI_MAXCSTACK\n#define LUAI_MAXCSTACK 9000";

/// Hashes all bytes of a long string, one word at a time, with the last word overlapping the
/// previous one. Short strings keep their original hash, and therefore their order in tables.
const HASH_ALL_BYTES: &str = "
  if (step > 1) {
    unsigned long long sum = l, word;
    for (l1 = 0; l1 < l + 8; l1 += 8) {
      memcpy(&word, str + (l1 + 8 < l ? l1 : l - 8), 8);
      sum = (sum ^ word) * 0x9e3779b97f4a7c15ULL;
      sum ^= sum >> 32;
    }
    h = cast(unsigned int, sum);
  }
  else for (l1=l; l1>=step; l1-=step)";

/// Compares strings bytewise. This gives the same order as the "C" locale, which this program
/// always uses.
const COMPARE_BYTES: &str = "
    int temp = memcmp(l, r, ll < lr ? ll : lr);
    if (temp == 0) return (ll > lr) - (ll < lr);";

/// Formats a number as Lua's `%.14g` does. Zero takes the general path because it may be negative.
const FORMAT_INTEGERS: &str = "
    if (n != 0 && n > -1e14 && n < 1e14 && n == (long long)n) sprintf(s, \"%lld\", (long long)n);
    else lua_number2str(s, n);";

/// An environment variable that is set while this program runs as its own child to locate the Lua
/// sources. It holds the path of the symlink to create.
const LINK: &str = "LINK_TO_LUA";

fn main() -> ExitCode {
    // This process is a child of `find_sources`. As the stand-in compiler it produces no output
    // file, so it reports failure.
    if let Some(link) = env::var_os(LINK) {
        link_to_sources(Path::new(&link));
        return ExitCode::FAILURE;
    }
    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR for build scripts"));
    let sources = find_sources(&out);
    // `stdio.h` must precede Lua's macro `getline`, because it declares a function of that name.
    let mut unit = String::from("#include <stdio.h>\n#define luaall_c\n");
    for name in FILES.split(' ') {
        let mut text = fs::read_to_string(sources.join(name)).expect(name);
        for (old, new) in PATCHES.iter().filter(|it| it.0 == name).flat_map(|it| it.1) {
            assert_eq!(text.matches(old).count(), 1, "lua-src has changed `{old}` in {name}");
            text = text.replace(old, new);
        }
        unit += &format!("#line 1 \"{name}\"\n{text}");
    }
    let is_compiled = |name| FILES.split(' ').any(|it| it == name);
    assert!(PATCHES.iter().all(|it| is_compiled(it.0)), "a patched file is missing from FILES");
    fs::write(out.join("lua.c"), unit).expect("cannot write the patched Lua sources");

    let mut build = cc::Build::new();
    // The compiler does not inline functions that a shared library could replace.
    build.file(out.join("lua.c")).flag("-fvisibility=hidden");
    // Match the configuration of `lua-src`.
    build.define("LUA_USE_POSIX", None);
    if cfg!(debug_assertions) {
        build.define("LUA_USE_APICHECK", None);
    }
    build.include(sources).opt_level(2).warnings(false);
    build.link_lib_modifier("+whole-archive").compile("lua_corrections");
    ExitCode::SUCCESS
}

/// Finds the Lua sources. `lua-src` reveals their location only to the C compiler, so a child
/// process starts a build with this program acting as the compiler.
fn find_sources(out: &Path) -> PathBuf {
    let this = env::current_exe().expect("cannot determine the path of the build script");
    let link = out.join("sources");
    let mut child = Command::new(&this);
    child.env_clear().env("CC", &this).env("OUT_DIR", out).env(LINK, &link);
    let output = child.output();
    let sources = fs::read_link(&link);
    let sources =
        sources.unwrap_or_else(|_| panic!("cannot locate the sources of lua-src: {output:?}"));
    fs::remove_file(link).expect("cannot remove the symlink to the Lua sources");
    sources
}

/// Runs in the child processes of `find_sources`. Without arguments it starts the build, and as the
/// compiler it creates the symlink to the sources.
fn link_to_sources(link: &Path) {
    let arguments: Vec<_> = env::args_os().skip(1).map(PathBuf::from).collect();
    if arguments.is_empty() {
        // Nothing is compiled, so any target will do.
        let mut build = lua_src::Build::new();
        eprintln!("{:?}", build.target("x86_64-unknown-linux-gnu").try_build(lua_src::Lua51));
    } else if let Some(dir) = arguments.iter().find(|it| it.join("lstring.c").is_file()) {
        // An earlier compiler invocation may already have created the link.
        let _ = std::os::unix::fs::symlink(dir, link);
    }
}
