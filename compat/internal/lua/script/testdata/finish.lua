-- A job queue's script in the style of BullMQ: it completes one job and takes the next.
local call = redis.call
local options = cmsgpack.unpack(ARGV[1])
local prefix, id, now = ARGV[2], ARGV[3], tonumber(ARGV[4])

local function emit(...)
  local most = call("HGET", KEYS[1], "maxEvents") or 10000
  call("XADD", KEYS[2], "MAXLEN", "~", most, "*", "event", ...)
end

local function unlock(job)
  local lock = job .. ":lock"
  if call("GET", lock) == options["token"] then
    call("DEL", lock)
  end
  call("SREM", KEYS[3], id)
end

local function trim(keep)
  if keep["count"] > 0 then
    for _, old in ipairs(call("ZREVRANGE", KEYS[4], keep["count"], -1)) do
      call("DEL", prefix .. old, prefix .. old .. ":logs")
    end
  end
end

local function take()
  local settings = call("HMGET", KEYS[1], "paused", "concurrency")
  local due = call("ZRANGEBYSCORE", KEYS[5], 0, (now + 1) * 0x1000 - 1, "LIMIT", 0, 1000)
  local following = call("RPOPLPUSH", KEYS[6], KEYS[7])
  local job = prefix .. following
  call("SET", job .. ":lock", options["token"], "PX", options["lockDuration"])
  emit("active", "jobId", following, "prev", "waiting")
  local changes = {}
  table.insert(changes, "worker")
  table.insert(changes, options["name"])
  call("HMSET", job, "processedOn", now, unpack(changes))
  call("HINCRBY", job, "started", 1)
  return {call("HGETALL", job), following, #settings, #due}
end

local job = prefix .. id
if call("EXISTS", job) ~= 1 then
  return -1
end
unlock(job)
local parent = cjson.decode(call("HGET", job, "parent"))
call("LREM", KEYS[7], -1, id)
call("ZADD", KEYS[4], now, id)
call("HSET", job, "result", cjson.encode({parent = parent["id"], attempts = options["attempts"]}), "finishedOn", now)
trim(options["keep"])
emit("completed", "jobId", id, "prev", "active")
return take()
