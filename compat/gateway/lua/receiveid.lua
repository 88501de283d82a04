-- Leases one message by its id.
-- ARGV: consumer, kind (p or d), id, visibility ms, max concurrency, deployment, peek (1: change nothing)
-- Result: {status[, number | entry]}; statuses: ok, gone, acknowledged, parked, leased (ms left), delayed (ms left), limited (under lease)
local consumer, kind, id = ARGV[1], ARGV[2], ARGV[3]
local visibility, concurrency, deployment, peek = tonumber(ARGV[4]), tonumber(ARGV[5]), ARGV[6], ARGV[7] == '1'
if not peek then mature(100) end
local pairs
local visible = kind == 'd' and redis.call('ZSCORE', delayed, id)
if visible then
  id, pairs = '0-0', stagedFields(id)
else
  if kind == 'd' then id = redis.call('HGET', placed, id) end
  local entry = id and redis.call('XRANGE', stream, id, id)[1]
  pairs = entry and entry[2]
end
if not pairs then return { 'gone' } end
local expires = expiry(pairs)
local own = field(pairs, 'tercet-deployment') or ''
if ended(expires) or deployment ~= '' and own ~= deployment then return { 'gone' } end
if visible and (tonumber(visible) > now or not peek) then return { 'delayed', number(math.max(visible - now, 1)) } end
local function shown(h) return { 'ok', { id, number(h and h.count + 1 or 1), number(now), number(now), h and dated(pairs, h) or pairs } } end
local at = position()
if visible or peek and not at then return shown() end
if not at then
  local failed = create('0')
  if failed then return failed end
  at = '0-0'
end
local h = load(id)
local waiting = redis.call('ZSCORE', aside, apart(own, id))
if h then
  if not peek then retire(id, h) end
  if h.ahead == 2 then return { 'acknowledged' } end
  if redis.call('ZSCORE', parked, id) then return { 'parked' } end
  local deadline = redis.call('ZSCORE', leases, id)
  if deadline and tonumber(deadline) > now then return { 'leased', number(tonumber(deadline) - now) } end
  if spent(h) then return { park and 'parked' or 'acknowledged' } end
  local due = redis.call('ZSCORE', nexts, id)
  if due and tonumber(due) > now then return { 'delayed', number(tonumber(due) - now) } end
elseif not waiting and not before(at, id) then
  local pending = redis.call('XPENDING', stream, group, id, id, 1)
  if #pending > 0 then return { 'leased', '1000' } end -- a consumer outside the gateway holds it
  return { 'acknowledged' }
end
if peek then return shown(h) end
if concurrency > 0 then
  local busy = redis.call('ZCOUNT', leases, '(' .. number(now), '+inf')
  if busy >= concurrency then return { 'limited', number(busy) } end
end
if h then
  removeLate(id, own)
else
  h = { count = 0, granted = 0, expires = expires, ahead = before(at, id) and 1 or 0, base = 0, deployment = own }
  advance(h.ahead)
  if waiting then redis.call('ZREM', aside, apart(own, id)) end
end
redis.call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', number(h.count + 1), 'FORCE', 'JUSTID')
local row = grant(id, dated(pairs, h), h, visibility)
granted()
return { 'ok', row }
