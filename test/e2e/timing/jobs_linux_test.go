package timing

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// jobLoops imitate the frameworks, from the send of a job to its end. Each text is one round trip. {id} names the job.
var jobLoops = []timedCase{
	{name: "Sidekiq", commands: []string{
		"SADD queues default; LPUSH queue:default {payload}",
		"BRPOP queue:default 2",
	}},
	{name: "Celery", commands: []string{
		"LPUSH celery {payload}",
		"BRPOP celery celery\x06\x163 celery\x06\x166 celery\x06\x169 1",
		"MULTI; ZADD unacked_index 1800000000.5 {id}; HSET unacked {id} {payload}; EXEC",
		"MULTI; ZREM unacked_index {id}; HDEL unacked {id}; EXEC",
	}},
	{name: "RQ", commands: []string{
		"MULTI; SADD rq:queues rq:queue:default; HSET rq:job:{id} status queued data {payload}; RPUSH rq:queue:default {id}; EXEC",
		"BLPOP rq:queue:default 405",
		"HGETALL rq:job:{id}",
		"MULTI; HSET rq:worker:w current_job {id}; EXPIRE rq:worker:w 480; ZADD rq:wip:default 1800000000 {id}; HSET rq:job:{id} status started; EXEC",
		"WATCH rq:job:{id}:dependents",
		"SMEMBERS rq:job:{id}:dependents",
		"MULTI; HSET rq:job:{id} status finished; EXPIRE rq:job:{id} 500; ZADD rq:finished:default 1800000500 {id}; ZREM rq:wip:default {id}; EXEC",
	}},
}

// runJobs returns the CPU time of a job, while many workers run a loop.
func (s side) runJobs(loop []string, round int) time.Duration {
	const jobsEach = 200
	payload := strings.Repeat("x", 500)
	var running sync.WaitGroup
	before := s.cpu(s.b)
	for worker := range clients {
		own := s.dial()
		running.Go(func() {
			defer own.conn.Close()
			for job := range jobsEach {
				expand := strings.NewReplacer("{id}", fmt.Sprintf("%d-%d-%d", round, worker, job), "{payload}", payload)
				for _, trip := range loop {
					own.do(parse(strings.Split(trip, "; "), expand)...)
				}
			}
		})
	}
	running.Wait()
	return (s.cpu(s.b) - before) / (clients * jobsEach)
}

// BenchmarkJobs reports the medians of alternating rounds.
func BenchmarkJobs(b *testing.B) {
	const rounds = 5
	c := harness.Start(b, harness.Options{})
	tercet, valkey := side{b, "Tercet", resptest.Dial(b, c.Leader().Valkey), serversOf(c)}, startValkey(b)
	var rows []row
	for _, loop := range jobLoops {
		if !regexp.MustCompile(*only).MatchString(loop.name) {
			continue
		}
		var ours, theirs []time.Duration
		for round := range rounds {
			ours = append(ours, tercet.runJobs(loop.commands, round))
			theirs = append(theirs, valkey.runJobs(loop.commands, round))
		}
		slices.Sort(ours)
		slices.Sort(theirs)
		rows = append(rows, row{loop.name, "job", ours[rounds/2], theirs[rounds/2]})
	}
	report(b, "Valkey", rows)
}
