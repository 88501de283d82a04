-- Has the effect of BullMQ's Job.retry() for each job. bull_retry.go has the keys and arguments.
local meta, failed, wait, paused, active, prioritized, counter, marker, events = unpack(KEYS, 1, 9)
local version, pausedList, priorities = ARGV[1], ARGV[2] == 'true', ARGV[3] == 'true'

-- A script cannot roll back, so whatever could fail is checked first.
for key, kind in pairs({[meta] = 'hash', [failed] = 'zset', [wait] = 'list', [paused] = 'list', [active] = 'list',
    [prioritized] = 'zset', [counter] = 'string', [marker] = 'zset', [events] = 'stream'}) do
  local found = redis.call('TYPE', key).ok
  if found ~= kind and found ~= 'none' then return {} end
end
local settings = redis.call('HMGET', meta, 'version', 'paused', 'concurrency', 'opts.maxLenEvents')
if settings[1] ~= version or not settings[4] then return {} end
local isPaused, concurrency, eventsMax = settings[2], tonumber(settings[3]), settings[4]
local wakesWorker = not isPaused and not (concurrency and redis.call('LLEN', active) >= concurrency)
local list = isPaused and pausedList and paused or wait

local function retry(job, id, score, lifo)
  -- Another score is a later failure.
  if tonumber(redis.call('ZSCORE', failed, id)) ~= tonumber(score) or redis.call('EXISTS', job) == 0 then return 0 end
  -- The stream may be one topic too many, so it comes first.
  redis.call('XADD', events, 'MAXLEN', '~', eventsMax, '*', 'event', 'waiting', 'jobId', id, 'prev', 'failed')
  local priority = priorities and tonumber(redis.call('HGET', job, 'priority')) or 0
  if priority ~= 0 then
    redis.call('ZADD', prioritized, priority * 2 ^ 32 + redis.call('INCR', counter) % 2 ^ 32, id)
  else
    redis.call(lifo and 'RPUSH' or 'LPUSH', list, id)
  end
  redis.call('ZREM', failed, id)
  redis.call('HDEL', job, 'failedReason', 'processedOn', 'finishedOn')
  if wakesWorker then redis.call('ZADD', marker, 0, '0') end
  return 1
end

local results = {}
for i = 1, #KEYS - 9 do
  results[i] = retry(KEYS[9 + i], ARGV[3 * i + 1], ARGV[3 * i + 2], ARGV[3 * i + 3] == 'true')
end
return results
