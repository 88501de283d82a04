package jobqueues

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// sidekiqScript gets the dead set and the set of queues, and for each job its queue's key, the queue's name, and the job before and after.
const sidekiqScript = `
for i, key in ipairs(KEYS) do
  local found = redis.call('TYPE', key).ok
  if found ~= 'none' and found ~= (({'zset', 'set'})[i] or 'list') then return {} end
end
local results = {}
for i = 1, #KEYS - 2 do
  local name, before, after = unpack(ARGV, 3 * i - 2, 3 * i)
  results[i] = redis.call('ZREM', KEYS[1], before)
  if results[i] == 1 then
    redis.call('SADD', KEYS[2], name)
    redis.call('LPUSH', KEYS[2 + i], after)
  end
end
return results`

// sidekiqTested begins the versions that test/frameworks compares. Sidekiq changes the format of its jobs only with the first number.
const sidekiqTested = "8."

// sidekiqRetrier takes the version from the running processes, because a job does not have it.
func sidekiqRetrier(k *keys, root, _ string) retrier {
	processes, _ := readSidekiqProcesses(k, root)
	if len(processes) == 0 {
		return retrier{refusal: "no Sidekiq process is running, so its version is unknown"}
	}
	for _, p := range processes {
		switch {
		case p.Version == "":
			return retrier{refusal: "Tercet's retry is not tested with Sidekiq 6 or older"}
		case !strings.HasPrefix(p.Version, sidekiqTested):
			return retrier{refusal: fmt.Sprintf("Tercet's retry is not tested with Sidekiq %q", cut(p.Version, 64))}
		}
	}
	return retrier{script: sidekiqScript, input: input{keys: []string{root + "dead", root + "queues"}}, prepare: func(r *record) (input, string) {
		queue, after, refusal := requeueSidekiqJob(r.text, k.now)
		return input{[]string{root + "queue:" + queue}, []string{queue, r.text, after}}, refusal
	}}
}

// requeueSidekiqJob returns a dead job as SortedEntry#retry would push it. The values that it does not set keep their bytes.
func requeueSidekiqJob(text string, now time.Time) (queue, after, refusal string) {
	const unusual = "the job is not as Sidekiq writes it"
	if len(text) > retriedBytesMax {
		return "", "", fmt.Sprintf("the job is larger than %d KiB", retriedBytesMax>>10)
	}
	var job map[string]jsontext.Value
	if json.Unmarshal([]byte(text), &job) != nil || json.Unmarshal(job["queue"], &queue) != nil || queue == "" || len(queue) > nameBytesMax {
		return "", "", unusual
	}
	has := func(name string) bool { return job[name] != nil && job[name].Kind() != 'n' }
	set := func(name string, n int64) { job[name] = strconv.AppendInt(nil, n, 10) }
	switch {
	case has("bid"):
		return "", "", "the job has a parent, which is a batch"
	case job["at"] != nil || job["class"].Kind() != '"' || job["args"].Kind() != '[':
		return "", "", unusual
	}
	if has("retry_count") {
		n, err := strconv.ParseInt(string(job["retry_count"]), 10, 32)
		if err != nil {
			return "", "", unusual
		}
		set("retry_count", n-1)
	}
	if !has("created_at") {
		set("created_at", now.UnixMilli())
	}
	set("enqueued_at", now.UnixMilli())
	encoded, err := json.Marshal(job, json.Deterministic(true), jsontext.PreserveRawStrings(true))
	if err != nil {
		return "", "", unusual
	}
	return queue, string(encoded), ""
}
