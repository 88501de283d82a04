//go:build !portable

package cost

import (
	"testing"

	"tercet.dev/tercet/test/harness"
)

// jobScript adds and completes a job in the manner of a job framework. It reuses two IDs, because
// the allocations for looking up a new key vary.
const jobScript = `
local call = redis.call
local function emit(queue, event, id) call('XADD', queue .. ':events', '*', 'event', event, 'id', id) end
local function paused(queue) return call('HMGET', queue .. ':meta', 'paused', 'concurrency')[1] end
local function add(queue, id, data)
  call('HSET', queue .. id, 'data', data, 'attempts', 0)
  call('LPUSH', queue .. ':waiting', id)
  emit(queue, 'added', id)
end
local function finish(queue, id)
  local job = call('HGETALL', queue .. id)
  call('DEL', queue .. id)
  emit(queue, 'completed', id)
  return job
end
add(KEYS[1], call('INCR', KEYS[1]) % 2, ARGV[1])
if not paused(KEYS[1]) then return finish(KEYS[1], call('RPOP', KEYS[1] .. ':waiting')) end
`

func scriptJobs(t *testing.T, n *harness.Node, queue string, _ int) (request, error) {
	c := dialValkey(t, n)
	sha, err := c.do(1, "SCRIPT", "LOAD", jobScript)
	return func() error {
		_, err := c.do(10, "EVALSHA", sha[0], "1", queue, small)
		return err
	}, err
}
