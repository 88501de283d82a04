package jobqueues

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestOverdueJobs(t *testing.T) {
	const sidekiqJob = `{"jid":"%d","queue":"a"}`
	r := newRig(t)
	for _, c := range []struct {
		setup, set, member, pause string
		perSecond                 int64
	}{
		{"hset bull:a:meta opts.maxLenEvents 1", "bull:a:delayed", "%d", "hset bull:a:meta paused 1", 4096_000},
		{"mset bull:a:id 1 bull:a:stalled-check 1", "bull:a:delayed", "%d", "set bull:a:meta-paused 1", 4096_000},
		{"sadd queues a", "schedule", sidekiqJob, "sadd paused a", 1},
		{"sadd queues a", "retry", sidekiqJob, "sadd paused a", 1},
		{"sadd rq:queues rq:queue:a", "rq:scheduled:a", "%d", "set rq:suspended 1", 1},
		{"sadd {shop}:queues {shop}:queue:a", "{shop}:scheduled:a", "%d", "set {shop}:suspended 1", 1},
		{"sadd asynq:queues a", "asynq:{a}:scheduled", "%d", "set asynq:{a}:paused 1", 1},
		{"sadd asynq:queues a", "asynq:{a}:retry", "%d", "set asynq:{a}:paused 1", 1},
	} {
		r.script("flushdb\n" + c.setup)
		for _, due := range []int64{0, 10, 3600} {
			r.do("zadd", c.set, fmt.Sprint((noon.Unix()+due)*c.perSecond), fmt.Sprintf(c.member, due))
		}
		expect := func(after time.Duration, age string, depth int64) {
			t.Helper()
			lines, got := r.lines(noon.Add(after)), *depthOf(r.count(noon.Add(after)).queues)
			if len(lines) != 1 || !strings.HasSuffix(lines[0], " 0 0 3 0 "+age) || got != depth {
				t.Errorf("%s after %v: %q with depth %d, want the age %s and depth %d", c.set, after, lines, got, age, depth)
			}
		}
		expect(time.Minute, "0", 0)
		expect(2*time.Minute, "120", 2)
		r.script(c.pause)
		expect(2*time.Minute, "0 paused", 0)
	}
}

func TestOverdueJobsOfALargeSetReachTheirQueue(t *testing.T) {
	r := newRig(t)
	for first := 0; first <= jobsReadMax; first += 250 {
		add := []string{"zadd", "schedule"}
		for i := first; i < first+250; i++ {
			add = append(add, fmt.Sprint(noon.Unix()+int64(i)), fmt.Sprintf(`{"jid":"%d","queue":"a"}`, i))
		}
		r.do(add...)
	}
	r.expect(noon.Add(2*time.Minute), "sidekiq queue:a 0 0 ? 0 120", "sidekiq schedule 0 ? 10250 ? 0")
	if depth := *depthOf(r.count(noon.Add(24 * time.Hour)).queues); depth != 10250 {
		t.Errorf("depth %d", depth)
	}
}

func TestAgeBehindASlowCeleryWorker(t *testing.T) {
	r, rng := newRig(t), rand.New(rand.NewPCG(testenv.Seed(t), 0))
	r.script(celeryQueue + "\ndel celery")
	r.lines(noon)
	var published []time.Time
	for step, tag := 0, 0; step < 120; step++ {
		now, pushes, pops := noon.Add(time.Duration(step)*15*time.Second), rng.IntN(3)*rng.IntN(150), rng.IntN(60)
		if step >= 60 { // more workers have started
			pops = rng.IntN(400)
		}
		push := []string{"lpush", "celery"}
		for range pushes {
			tag++
			push, published = append(push, fmt.Sprintf(`{"properties":{"delivery_tag":"%d"}}`, tag)), append(published, now)
		}
		if pushes > 0 {
			r.do(push...)
		}
		r.do("rpop", "celery", strconv.Itoa(pops))
		var age float64
		published = published[min(pops, len(published)):]
		if len(published) > 0 {
			age = now.Sub(published[0]).Seconds()
		}
		if got := unpausedAge(&r.count(now).queues[0]); got > age || got < age-60 {
			t.Fatalf("step %d: the age is %v s, and is shown as %v", step, age, got)
		}
	}
}

func TestDepthOfOneDatabase(t *testing.T) {
	r := newRig(t)
	for r.db = range 3 {
		r.script(bullMQQueue)
	}
	get := r.serve()
	for query, want := range map[string]string{
		"": `"depth":3`, "&db=0": `"depth":1`, "&db=1&db=2": `"depth":2`, "&db=9": `"depth":0`, "&db=16": "0 to 15", "&db=": "0 to 15",
	} {
		if _, body := get("monitor", ListPath+"?queue=bull:mail"+query); !strings.Contains(body, want) {
			t.Errorf("%s: %s", query, body)
		}
	}
}
