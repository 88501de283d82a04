-- Leases due tasks to a gateway. The sorted set maps task names to due times. A leased task is
-- stored as "!name" and becomes due again when the lease ends.
-- KEYS: the task set. ARGV: maximum tasks to lease, lease in ms, number of finished tasks, number
-- of tasks to skip, the names of both, then for each new task: time, name
-- Result: names
local tasks, most, done, others = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[3]), tonumber(ARGV[4])
for i = 5, 4 + done do redis.call('ZREM', tasks, '!' .. ARGV[i]) end
local left = {}
for i = 5 + done, 4 + done + others do left[ARGV[i]] = true end
for i = 5 + done + others, #ARGV, 2 do redis.call('ZADD', tasks, 'LT', ARGV[i], ARGV[i + 1]) end
local due = {}
for _, name in ipairs(redis.call('ZRANGE', tasks, '-inf', now, 'BYSCORE', 'LIMIT', 0, most + 2 * others)) do
  local task = string.match(name, '^!?(.*)$')
  if #due < most and not left[task] then
    redis.call('ZREM', tasks, name)
    redis.call('ZADD', tasks, now + ARGV[2], '!' .. task)
    due[#due + 1] = task
  end
end
return due
