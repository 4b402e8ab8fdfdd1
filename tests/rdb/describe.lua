-- Returns a line for each key of the database: its name, its expiry and a hash of its value.
local call, lines = redis.call, {}
local function sorted(all) table.sort(all) return all end
-- To a hundred seconds, as Redis 6 tells only remaining times.
local function expiry(key)
  local left = call("ttl", key)
  return left < 0 and "never" or left > 3e9 and "held" or left < 1e6 and "soon"
    or math.floor((left + call("time")[1] + 50) / 100)
end
local read = {
  string = function(key) return call("get", key) end,
  list = function(key) return call("lrange", key, 0, -1) end,
  set = function(key) return sorted(call("smembers", key)) end,
  zset = function(key)
    local all = call("zrange", key, 0, -1, "withscores")
    for at = 2, #all, 2 do all[at] = string.format("%.17g", tonumber(all[at])) end
    return all
  end,
  hash = function(key)
    local all = sorted(call("hkeys", key))
    for at, name in ipairs(all) do
      local time = redis.pcall("hpexpiretime", key, "fields", 1, name)[1] or -1
      all[at] = { name, call("hget", key, name), math.floor(time / 1000) }
    end
    return all
  end,
  stream = function(key)
    local all = { call("xrange", key, "-", "+"), call("xinfo", "stream", key)[8] }
    for _, group in ipairs(call("xinfo", "groups", key)) do
      local pending = call("xpending", key, group[2], "-", "+", 1000)
      for _, entry in ipairs(pending) do entry[3] = "idle" end
      table.insert(all, { group[2], group[8], pending })
    end
    return all
  end,
}
for at, key in ipairs(sorted(call("keys", "*"))) do
  local value = cjson.encode(read[call("type", key).ok](key))
  lines[at] = key .. " " .. expiry(key) .. " " .. redis.sha1hex(value)
end
return table.concat(lines, "\n")
