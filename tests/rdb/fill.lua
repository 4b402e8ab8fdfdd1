-- Stores values that take each encoding of a Redis. With ARGV[1] = "fields", some fields expire.
local call, later = redis.call, "4102444800250"
local numbers = { "0", "12", "13", "127", "128", "-1", "-4096", "4096", "-32769", "8388608",
  "-2147483649", "9223372036854775807", "-9223372036854775808" }
for _, number in ipairs(numbers) do
  call("set", number, number)
  call("rpush", "list", number)
  call("hset", "hash", number, number)
  call("sadd", "integers:" .. #number, number)
end
call("set", "", "")
call("set", "\255\r\n\0", string.rep("ab\0", 999))
call("pfadd", "sketch", "a", "b")
call("sadd", "set", "a", "", "007")
call("zadd", "zset", "-inf", "a", "0.1", "b", "7", "c", "1e300", "d", "inf", "e")
-- Around the lengths at which a header grows.
for at, length in ipairs({ 0, 63, 64, 125, 126, 254, 4095, 4096, 16377, 16378, 16379, 16384 }) do
  call("rpush", "list", string.rep("x", length))
  call("xadd", "wide-stream", at .. "-0", "f", string.rep("x", length))
end
for n = 1, 140 do
  local name = n == 1 and string.rep("long", 20) or "m" .. n
  call("sadd", "large-set", name)
  call("zadd", "large-zset", n / 4, name)
  call("hset", "large-hash", name, n)
  call("xadd", "stream", n * n .. "-" .. (200 - n), n % 9 == 0 and "other" or "f", n, "f", name)
end
call("xgroup", "create", "empty-stream", "group", "$", "mkstream")
call("xgroup", "create", "stream", "all", "16-196")
call("xgroup", "create", "stream", "none", "$")
call("xclaim", "stream", "all", "ada", 0, "1-199", "9-197", "retrycount", 3, "force")
call("xclaim", "stream", "all", "bob", 0, "4-198", "retrycount", 1, "force")
call("xdel", "stream", "4-198", "19600-60")
call("pexpireat", "list", later)
call("pexpireat", "12", later)
if ARGV[1] == "fields" then
  call("hset", "expiring", "a", 1, "b", 2, "c", 3)
  call("hset", "large-expiring", "a", string.rep("long", 20), "b", 2, "c", 3)
  for _, key in ipairs({ "expiring", "large-expiring" }) do
    call("hpexpireat", key, later, "fields", 1, "a")
    call("hpexpireat", key, "4000000000250", "fields", 1, "c")
  end
end
