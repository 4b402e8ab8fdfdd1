-- Builds the global environment for scripts from Lua's built-ins and the libraries written in Rust.
-- Returns the read-only view that scripts get, and its underlying table.
--
-- A function is exposed only if its running time is at most linear in the size of its input.

local helpers = ...
local caught, spend_moves, next_match = helpers.caught, helpers.spend_moves, helpers.next_match
local error, type, select, tonumber, tostring = error, type, select, tonumber, tostring
local pcall, rawget, rawset, setmetatable, unpack = pcall, rawget, rawset, setmetatable, unpack
local sub, format, gsub, concat = string.sub, string.format, string.gsub, table.concat
local insert, remove, sort = table.insert, table.remove, table.sort
local foreach, foreachi, next, pairs = table.foreach, table.foreachi, next, pairs

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable,
  ipairs = ipairs, next = next, rawequal = rawequal, select = select,
  tonumber = tonumber, type = type,
}

-- Whether `KEYS` and `ARGV` may currently be non-nil. These flags avoid assigning nil to a missing
-- global: Lua 5.1 inserts the key even then, which can rehash all globals in every run.
local has_keys, has_arguments = false, false

-- Whether the running source is a library of functions.
local is_library = false

-- Sets `KEYS` and `ARGV` to empty tables if they are nil. This is deferred until a script accesses
-- them, because allocating and collecting a table is a large part of a short run. A library's
-- functions receive both as arguments instead, and have no such globals.
local function add_empty_arguments()
  if is_library then return end
  has_keys, has_arguments = true, true
  globals.KEYS, globals.ARGV = rawget(globals, "KEYS") or {}, rawget(globals, "ARGV") or {}
end

-- Read-only tables

local READ_ONLY = "Attempt to modify a readonly table"

-- Maps each read-only view to its underlying table. The view itself is an empty proxy.
local shown = {}

local function refuse() error(READ_ONLY, 2) end

-- The value that `getmetatable` returns for a view: a view of an empty table.
local hidden = false

local function view(contents)
  local result = setmetatable({}, { __index = contents, __newindex = refuse, __metatable = hidden })
  shown[result] = contents
  return result
end

hidden = view {}
helpers.view, helpers.refuse = view, refuse

function globals.setmetatable(t, ...)
  if shown[t] then error(READ_ONLY, 0) end
  return (setmetatable(t, ...))
end

-- Iterates over a view without exposing its underlying table, as the built-in `pairs` would.
function globals.pairs(t)
  local contents = shown[t]
  if not contents then return pairs(t) end
  if contents == globals then add_empty_arguments() end
  return function(_, key) return next(contents, key) end, t, nil
end

function globals.rawget(t, key)
  local contents = shown[t]
  if contents == globals then add_empty_arguments() end
  return (rawget(contents or t, key))
end

function globals.rawset(t, key, value)
  if shown[t] then error(READ_ONLY, 0) end
  return (rawset(t, key, value))
end

-- Error handling. `caught` rethrows the error if the script has exceeded a limit.

-- The built-in pcall and xpcall do not reserve stack space for many results, which fails an
-- assertion in debug builds. The results are therefore packed into a single table.
local function pack(...) return { count = select("#", ...), ... } end
local function packed_call(body, ...) return pack(body(...)) end

function globals.pcall(...)
  local is_ok, result = pcall(packed_call, ...)
  if is_ok then return true, unpack(result, 1, result.count) end
  result = caught(result)
  local text = type(result) == "table" and rawget(result, "err")
  return false, type(text) == "string" and text or result
end

-- Runs the handler after the stack has unwound. The built-in xpcall would run it inside the hook
-- that raised the error, where no other hook could interrupt it.
function globals.xpcall(body, handler)
  local is_ok, result = pcall(packed_call, body)
  if is_ok then return true, unpack(result, 1, result.count) end
  is_ok, result = pcall(packed_call, handler, caught(result))
  if is_ok then return false, result[1] end
  return false, caught(result)
end

local redis, protected = redis, helpers.protected

function redis.pcall(...) return (redis.call(protected, ...)) end

function redis.acl_check_cmd(...) return redis.call("acl.check", ...) == 1 end

-- Replacements for functions that would leak memory addresses or information about other scripts

-- `tostring` prints per-run sequence numbers instead of addresses. Each run resets `numbers`.
local numbers, count

function globals.tostring(...)
  local text, kind = tostring(...), type((...))
  if kind ~= "table" and kind ~= "function" then return text end
  if type(text) ~= "string" or sub(text, 1, #kind + 4) ~= kind .. ": 0x" then return text end
  if not numbers then numbers, count = setmetatable({}, { __mode = "k" }), 0 end
  local value = ...
  if not numbers[value] then
    count = count + 1
    numbers[value] = count
  end
  return format("%s: 0x%08x", kind, numbers[value])
end

function globals.collectgarbage() return 0 end

-- Tables. The built-ins use C ints as indexes, and `#t` can be a billion for a 30-entry table.

local function is_index(number) return number > -2^30 and number < 2^30 end

function globals.unpack(t, first, last)
  -- The default range cannot overflow. Omit the unused arguments, because each one takes a stack
  -- slot that a result could use.
  if first == nil and last == nil then return unpack(t) end
  if type(t) == "table" then
    local from, to = tonumber(first) or 1, tonumber(last) or #t
    if not (is_index(from) and is_index(to)) then error("too many results to unpack") end
  end
  return unpack(t, first, last)
end

local function before_moves(t, position)
  position = tonumber(position)
  if type(t) ~= "table" or not position then return end
  if not is_index(position) then error("position out of bounds") end
  if #t - position > 100 then spend_moves(#t - position) end
end

function table.insert(t, ...)
  if shown[t] then error(READ_ONLY, 0) end
  if select("#", ...) > 1 then before_moves(t, (...)) end
  insert(t, ...)
end

function table.remove(t, position)
  if position then before_moves(t, position) end
  return remove(t, position)
end

-- Wraps a callback in a Lua function, because the hook that enforces limits runs only in Lua code.
local function hooked(callback)
  if type(callback) ~= "function" then return callback end
  return function(a, b) return (callback(a, b)) end
end

local function is_less(a, b) return a < b end

function table.sort(t, order) sort(t, order == nil and is_less or hooked(order)) end
function table.foreach(t, visit) return foreach(t, hooked(visit)) end
function table.foreachi(t, visit) return foreachi(t, hooked(visit)) end

-- Patterns. `next_match` returns the first and last position of a match, then its captures.

-- With an environment of its own, an iterator counts as a library's state. See `library_state.lua`.
local setfenv, iterator_environment = setfenv, {}

function string.gmatch(text, pattern)
  text, pattern = helpers.gmatch(text, pattern)
  local position = 1
  local function advance(first, last, ...)
    if not first then return end
    position = last < first and first + 1 or last + 1
    return ...
  end
  local function iterator() return advance(next_match(text, pattern, position, false)) end
  return setfenv(iterator, iterator_environment)
end

local function replace(with, first, last, ...)
  if not first then return end
  if type(with) == "table" then return first, last, with[(...)] end
  return first, last, (with(...))
end

function string.gsub(text, pattern, with, most)
  if type(with) ~= "table" and type(with) ~= "function" then
    return gsub(text, pattern, with, most)
  end
  text, pattern, most = helpers.gsub(text, pattern, with, most)
  local is_anchored = sub(pattern, 1, 1) == "^"
  local parts, matches, copied, position = {}, 0, 0, 1
  while matches < most do
    local first, last, new = replace(with, next_match(text, pattern, position, true))
    if not first then break end
    if new then
      if type(new) ~= "string" and type(new) ~= "number" then
        error("invalid replacement value (a " .. type(new) .. ")")
      end
      parts[#parts + 1] = sub(text, copied + 1, first - 1)
      parts[#parts + 1] = new
      copied = last
    end
    matches, position = matches + 1, last < first and first + 1 or last + 1
    if is_anchored then break end
  end
  parts[#parts + 1] = sub(text, copied + 1)
  return concat(parts), matches
end

-- Limits the number of arguments, because formatting one number can take ten microseconds.
function string.format(...)
  if select("#", ...) > 1000 then error("too many arguments to 'format'") end
  return format(...)
end

string.gfind = string.gmatch

function globals.loadstring(source, name) return helpers.loadstring(source, name, globals._G) end

-- Running a script

-- `build.rs` adds `call_with_handler` to Lua.
local call_with_handler, locate = call_with_handler, helpers.locate

-- Runs a script, and returns whether it succeeded, followed by its result or its error. `keys` and
-- `arguments` are nil if they are empty.
function helpers.run_script(script, keys, arguments)
  is_library, numbers = false, nil
  -- A limit can abort the run after any instruction, so a flag is set before its global, and
  -- cleared after it.
  if keys then
    has_keys = true
    globals.KEYS = keys
  elseif has_keys then
    globals.KEYS = nil
    has_keys = false
  end
  if arguments then
    has_arguments = true
    globals.ARGV = arguments
  elseif has_arguments then
    globals.ARGV = nil
    has_arguments = false
  end
  return call_with_handler(locate, script)
end

-- Like `run_script`, but for a source that `functions.lua` has made from a library. The third
-- result is that of `helpers.end_call`.
function helpers.run_library(source, keys, arguments, rank)
  is_library, numbers = true, nil
  if has_keys or has_arguments then
    globals.KEYS, globals.ARGV = nil, nil
    has_keys, has_arguments = false, false
  end
  local is_ok, result = call_with_handler(locate, source, keys or {}, arguments or {}, rank)
  return is_ok, result, helpers.end_call()
end

-- Assembling the global environment

local libraries = { "bit", "cjson", "cmsgpack", "math", "os", "redis", "string", "struct", "table" }
for _, name in ipairs(libraries) do globals[name] = view(_G[name]) end
globals.server = globals.redis
getmetatable("").__metatable = view { __index = globals.string }

globals._G = view(globals)
setmetatable(globals, {
  __index = function(t, name)
    if t == globals and (name == "KEYS" or name == "ARGV") and not is_library then
      add_empty_arguments()
      return globals[name]
    end
    name = type(name) == "string" and name or type(name)
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
})
return globals._G, globals
