package jobqueues

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// An age may be unknown or a minimum, but never too high. Each queue is counted twice, ten seconds apart, so a job
// that does not record when it began to wait has the age >=10.
func TestAges(t *testing.T) {
	const (
		job     = bullMQQueue + "\nhset bull:mail:1 "
		newer   = bullMQQueue + "\nhset bull:mail:2 timestamp 1799999970000 opts {}\n"
		oldBull = "set bull:a:id 1\nlpush bull:a:wait 1\nhset bull:a:1 timestamp 1799999940000 opts {} delay 0\n"
		task    = "sadd asynq:queues a\nlpush asynq:{a}:pending 1\nhset asynq:{a}:t:1 state "
		rqJob   = "sadd rq:queues rq:queue:a\nrpush rq:queue:a 1\nhset rq:job:1 enqueued_at 2027-01-15T07:59:00Z\n"
	)
	cases := []struct{ script, want string }{
		{job + "atm 0", "60"},
		{job + `opts {"delay":20000}`, "40"},
		{job + `opts {"delay":-20000}`, "60"},
		{job + "opts invalid", ">=10"},
		{job + "timestamp 1799999940", ">=10"},
		{bullMQQueue + "\ndel bull:mail:1", "?"},
		{bullMQQueue + "\nhset bull:mail:meta paused 1", "60 paused"},
		{newer + "lpush bull:mail:wait 2 2 2", "60"},
		{newer + "rpush bull:mail:wait 2 2", "60"},
		{newer + "rpush bull:mail:wait 2 2 2", ">=60"},
		{newer + "del bull:mail:wait\nzadd bull:mail:prioritized 4294967297 2 8589934593 1", "60"},
		{oldBull, "60"},
		{oldBull + "zadd bull:a:priority 1 1", ">=60"},
		{oldBull + "rpush bull:a:wait missing", ">=60"},
		{oldBull + "set bull:a:meta-paused 1", "60 paused"},
		{oldBull + "hset bull:a:meta paused 1", "60 paused"},
		{task + "pending pending_since 1799999940000000000", "60"},
		{task + "pending pending_since 1800000900000000000", "0"},
		{task + "pending pending_since 1799999940000000000000", ">=10"},
		{task + "pending\nset asynq:{a}:paused 1", ">=10 paused"},
		{task + "active", "?"},
		{rqJob, "60"},
		{rqJob + "set rq:suspended 1", "60 paused"},
		{"sadd queues a\n" + `lpush queue:a {"jid":"a","queue":"a"}`, ">=10"},
		{celeryQueue + "\nrpush celery {}", "?"},
	}
	for _, field := range []string{"processedOn", "ats", "atm", "attemptsMade", "stacktrace"} {
		cases = append(cases, struct{ script, want string }{job + field + " 1", ">=10"})
	}
	for _, children := range []string{"processed", "failed", "unsuccessful"} {
		script := fmt.Sprintf("%s\nhset bull:mail:1:%s child 1", bullMQQueue, children)
		cases = append(cases, struct{ script, want string }{script, ">=10"})
	}
	r := newRig(t)
	for _, c := range cases {
		r.do("flushdb")
		r.script(c.script)
		r.lines(noon.Add(-10 * time.Second))
		if got := r.lines(noon); len(got) != 1 || !strings.HasSuffix(got[0], " "+c.want) {
			t.Errorf("%s\ngot %q, want the age %s", c.script, got, c.want)
		}
	}
}

func TestEachRetryBeginsANewWait(t *testing.T) {
	r := newRig(t)
	r.script(bullMQQueue + "\nhset bull:mail:1 atm 1")
	r.lines(noon)
	r.script("hset bull:mail:1 atm 2")
	r.expect(noon.Add(time.Hour), "bullmq bull:mail 1 0 0 0 ?")
}
