-- Runs function libraries. Returns the global environment that library code sees.
--
-- Every call starts from the state of the freshly loaded library, so the library's variables cannot
-- retain another user's data or partial results from an abandoned run. A loaded *instance* of the
-- library serves further calls for as long as they leave its state unchanged.

local helpers, globals, state = ...
local error, type, select, next, ipairs = error, type, select, next, ipairs
local lower = string.lower

local NAME = "redis.register_function"

-- An instance whose functions reach more slots than this is not kept, because it would crowd
-- compiled scripts out of the Lua state.
local MAX_KEPT_SLOTS = 20000

local function fail(text) error({ err = "ERR " .. text }) end

local function as_text(value)
  if type(value) == "string" or type(value) == "number" then return value .. "" end
end

local function as_function(value) return type(value) == "function" and value end

-- Converts the flags to strings. The caller validates their names.
local function as_flags(value)
  if type(value) ~= "table" then return end
  local flags = {}
  for index, flag in ipairs(value) do flags[index] = as_text(flag) or "" end
  return flags
end

local NAMED = {
  function_name = { as_text, "a string" },
  description = { as_text, "a string" },
  callback = { as_function, "a function" },
  flags = { as_flags, "a table representing function flags" },
}

local function check_named(arguments)
  if type(arguments) ~= "table" then
    fail("calling " .. NAME .. " with a single argument is only applicable to Lua table "
      .. "(representing named arguments).")
  end
  local found = {}
  for key, value in next, arguments do
    local name = as_text(key) or fail("named argument key given to " .. NAME .. " is not a string")
    name = lower(name)
    local kind = NAMED[name] or fail("unknown argument given to " .. NAME)
    local argument = name == "flags" and " argument to " or " argument given to "
    found[name] = kind[1](value) or fail(name .. argument .. NAME .. " must be " .. kind[2])
  end
  if not found.function_name then fail(NAME .. " must get a function name argument") end
  if not found.callback then fail(NAME .. " must get a callback argument") end
  return found
end

-- Validates the arguments of `register_function`. Returns the name, description and flags.
local function check(...)
  local count, first, second = select("#", ...), ...
  if count == 1 then
    local found = check_named(first)
    return { found.function_name, found.description or false, found.flags or {} }
  end
  if count ~= 2 then fail("wrong number of arguments to " .. NAME) end
  local name = as_text(first) or fail("first argument to " .. NAME .. " must be a string")
  if not as_function(second) then fail("second argument to " .. NAME .. " must be a function") end
  return { name, false, {} }
end

-- Holds the current implementation of `register_function`. The reference is weak, so only the run's
-- stack keeps it alive, and an abandoned run can be garbage collected completely.
local current = setmetatable({}, { __mode = "v" })

local function too_late() fail(NAME .. " can only be called on FUNCTION LOAD command") end

-- The only API available while a library loads, so that it always registers the same functions.
local api = { register_function = function(...) current.register(...) end, log = redis.log }
for name, value in next, redis do
  if type(value) ~= "function" then api[name] = value end
end
api = helpers.view(setmetatable(api, getmetatable(globals)))
local while_loading = setmetatable({ redis = api, server = api }, getmetatable(globals))

local lookup = { __newindex = helpers.refuse, __metatable = false }

-- Whether library code currently sees `while_loading`. This stays set if the loading is aborted.
local is_loading = true

local function end_loading()
  lookup.__index, current.register = globals, too_late
  is_loading = false
end

local function load(code, register)
  is_loading = true
  lookup.__index, current.register = while_loading, register
  code()
  end_loading()
end

local function list(code)
  local registered = {}
  load(code, function(...) registered[#registered + 1] = check(...) end)
  return registered
end

-- Executes the library's code. The instance's callbacks and snapshots are indexed by rank.
local function instantiate(code)
  local callbacks, rank = {}, 0
  load(code, function(first, second)
    callbacks[rank], rank = second or first.callback or check_named(first).callback, rank + 1
  end)
  return { callbacks = callbacks, snapshots = {}, copies = {} }
end

-- The function that examines the library's state after the current call, even if the call fails.
local examine

function helpers.end_call()
  local pending = examine
  examine = nil
  return pending and pending()
end

-- Returns the source for `helpers.run_library`. Its `rank` is the index of the function to call, or
-- nil to list them. If a call has changed the state, `end_call` returns a description of that call.
function helpers.as_library(code)
  local idle
  -- The functions that cannot reach any state, by rank. They need neither an instance nor a check.
  local stateless = {}
  return function(keys, arguments, rank)
    examine = nil
    if not rank then return list(code) end
    if is_loading then end_loading() end
    local callback = stateless[rank]
    if callback then return callback(keys, arguments) end
    local instance = idle or instantiate(code)
    callback = instance.callbacks[rank]
    local snapshot = instance.snapshots[rank]
    if not snapshot then
      snapshot = state.capture(callback, instance.copies)
      instance.snapshots[rank] = snapshot
    end
    if snapshot.size == 0 then
      idle, stateless[rank] = instance, callback
    else
      idle = nil
      examine = function()
        if state.has_changed(snapshot) then return { callback = callback, loaded = snapshot } end
        if snapshot.size <= MAX_KEPT_SLOTS then idle = instance end
      end
    end
    return callback(keys, arguments)
  end
end

-- Returns a source that repeats `call`. `end_call` then tells if the state has changed again.
function helpers.repeated(call)
  local snapshot = state.capture(call.callback, {})
  return function(keys, arguments)
    call.keys, call.arguments = keys, arguments
    examine = function() return not state.is_equivalent(snapshot) end
    return call.callback(keys, arguments)
  end
end

-- Returns a source that repeats `call` with markers in place of the data that it has stored.
-- `end_call` then returns true if the call has overwritten a marker. Libraries commonly assign
-- their arguments, an empty table, or Lua's own functions and tables in every call, so those get no
-- markers.
function helpers.marked(call)
  local is_overwritten = state.mark_changes(call.loaded, function(value)
    if type(value) ~= "table" then return type(value) ~= "function" end
    return next(value) ~= nil and value ~= call.keys and value ~= call.arguments
  end)
  return function(keys, arguments)
    examine = is_overwritten
    return call.callback(keys, arguments)
  end
end

return setmetatable({}, lookup)
