package jobqueues

import (
	"bytes"
	"compress/zlib"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// jobRig asks for jobs over HTTP, as an admin.
type jobRig struct {
	*rig
	ask func(scope, path string) (int, string)
}

func newJobRig(t *testing.T) jobRig {
	r := newRig(t)
	compat.RunScripts(r.node, hclog.NewNullLogger(), false)
	return jobRig{r, r.serve()}
}

func (r jobRig) step(path string) (page wire.JobPage) {
	r.tb.Helper()
	if status, body := r.ask("admin", path); status != http.StatusOK || json.Unmarshal([]byte(body), &page) != nil {
		r.tb.Fatalf("%s: %d %s", path, status, body)
	}
	return page
}

// find follows a search to its end.
func (r jobRig) find(query string) (jobs []wire.Job, counts wire.JobCounts) {
	r.tb.Helper()
	for cursor := ""; ; {
		page := r.step(JobsPath + "?" + query + "&cursor=" + url.QueryEscape(cursor))
		jobs, cursor = append(jobs, page.Jobs...), page.Next
		counts.Add(page.JobCounts)
		if cursor == "" {
			return jobs, counts
		}
	}
}

func (r jobRig) ids(query string) (ids []string) {
	r.tb.Helper()
	jobs, _ := r.find(query)
	for _, j := range jobs {
		ids = append(ids, j.ID)
	}
	return ids
}

// retry follows a retry to its end, and calls between after each step.
func (r jobRig) retry(s wire.JobSearch, between func()) (counts wire.JobCounts) {
	r.tb.Helper()
	for {
		body, _ := json.Marshal(wire.JobRetry{JobSearch: s, All: s.ID == ""})
		page := r.step(RetryPath + " " + string(body))
		counts.Add(page.JobCounts)
		between()
		s.Cursor = page.Next
		if s.Cursor == "" {
			return counts
		}
	}
}

func (r jobRig) length(command, key string) int64 {
	return orZero((&keys{Options: r.search.Options}).count(command, key))
}

const (
	testedBullMQ  = "hset bull:mail:meta opts.maxLenEvents 10000 version bullmq:6.9.14\n"
	testedSidekiq = "sadd processes p\nhset p beat 1 busy 0 info {\"version\":\"8.1.7\"}\n"
)

// failBullMQ adds failed jobs with the IDs 0 to n-1.
func (r jobRig) failBullMQ(n int, score func(i int) int) {
	r.script(testedBullMQ)
	r.inParallel(n, func(i int) {
		r.do("hset", fmt.Sprint("bull:mail:", i), "timestamp", "1799999940000", "opts", "{}", "data", "{}", "failedReason", []string{"even", "odd"}[i%2])
		r.do("zadd", "bull:mail:failed", strconv.Itoa(score(i)), strconv.Itoa(i))
	})
}

func deadJob(id, more string) string {
	return fmt.Sprintf(`{"jid":%q,"queue":"a","class":"Job","args":[]%s}`, id, more)
}

func TestPagesHaveEachJobOnce(t *testing.T) {
	const n = 230
	r := newJobRig(t)
	r.script(testedSidekiq)
	var want []string
	for _, add := range [][]string{{"zadd", "dead"}, {"hset", "p:work"}, {"zadd", "schedule"}, {"lpush", "queue:a"}} {
		for i := range n {
			id := fmt.Sprint(add[1], i)
			want = append(want, id)
			switch job := deadJob(id, ""); add[0] {
			case "zadd": // scores repeat across pages, and another queue shares the set
				add = append(add, strconv.Itoa(i/120), job, strconv.Itoa(i/120), strings.Replace(job, `"a"`, `"b"`, 1))
			case "hset":
				add = append(add, id, `{"queue":"a","payload":`+job+`}`)
			default:
				add = append(add, job)
			}
		}
		r.do(add...)
	}
	slices.Sort(want)
	for _, limit := range []string{"7", "1000"} {
		if got := r.ids("queue=queue:a&limit=" + limit); !slices.Equal(slices.Sorted(slices.Values(got)), want) {
			t.Errorf("limit %s: got %d jobs, want %d: %v", limit, len(got), len(want), got)
		}
	}
	if jobs, counts := r.find("queue=dead&limit=0"); jobs != nil || counts.Matched != 2*n {
		t.Errorf("the shared set has %d jobs and %+v", len(jobs), counts)
	}
}

func TestSearchByIDAndText(t *testing.T) {
	r := newJobRig(t)
	r.failBullMQ(3, func(i int) int { return i })
	r.script(`
		hset bull:mail:w timestamp 1799999940000 data {"to":"M\u00fcller","n":12345678901234567890}
		lpush bull:mail:wait w gone`)
	r.do("hset", "bull:mail:1", "data", strings.Repeat("é", shownBytesMax)+"end", "stacktrace", `["first","second"]`)
	for query, want := range map[string][]string{
		"": {"2", "1", "0", "w"}, "state=waiting": {"w"}, "state=running": nil, "text=even": {"2", "0"}, "text=EVEN": nil, "text=end": {"1"},
		"text=M%C3%BCller": {"w"}, "text=12345678901234567890": {"w"}, "id=0": {"0"}, "id=w": {"w"}, "id=w&state=failed": nil, "id=meta": nil,
	} {
		if got := r.ids("queue=bull:mail&" + query); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", query, got, want)
		}
	}
	listed, _ := r.find("queue=bull:mail&text=end")
	shown, _ := r.find("queue=bull:mail&id=1")
	if l, s := listed[0], shown[0]; len(l.Arguments) != listedBytesMax || !l.Truncated || l.Stack != "" || len(s.Arguments) != shownBytesMax || s.Stack != "first\n\nsecond" {
		t.Errorf("%d bytes are listed and %d shown, with the stacks %q and %q", len(l.Arguments), len(s.Arguments), l.Stack, s.Stack)
	}
}

func TestSearchCountsWhatItCannotRead(t *testing.T) {
	r := newJobRig(t)
	r.script(testedSidekiq + "set retry text")
	r.do("zadd", "dead", "1", deadJob("first", ""), "2", "parrot", "3", deadJob("last", ""))
	// Together these are too large for one read.
	for i := range 12 {
		r.do("lpush", "queue:a", deadJob(strconv.Itoa(i), `,"x":"`+strings.Repeat("x", limits.StepWorkMax/10)+`"`))
	}
	r.script("sadd queues a")
	if jobs, counts := r.find("queue=queue:a"); len(jobs) != 14 || counts.Unreadable != 2 {
		t.Errorf("got %d jobs and %+v", len(jobs), counts)
	}
	// One that is too large alone is passed. The queue is newer than the last count.
	r.do("setrange", "large", strconv.Itoa(limits.StepWorkMax), "x")
	r.script("sadd queues b\nlpush queue:b " + deadJob("before", ""))
	if _, err := compat.Eval(t.Context(), r.node, 0, "return redis.call('LPUSH', 'queue:b', redis.call('GET', 'large'), ARGV[1])", nil, []string{deadJob("after", "")}); err != nil {
		t.Fatal(err)
	}
	if jobs, counts := r.find("queue=queue:b&state=waiting"); len(jobs) != 2 || counts.Unreadable != 1 {
		t.Errorf("got %+v and %+v", jobs, counts)
	}
}

// No test runs a worker of Resque, so these are the keys that its source code writes.
func TestSearchGoesOnWhenAWorkerExits(t *testing.T) {
	r := newJobRig(t)
	r.script(testedSidekiq + "sadd processes gone\nsadd queues a\nzadd dead 1 " + deadJob("dead", ""))
	r.do("rpush", "queue:a", deadJob("first", ""), deadJob("second", ""))
	next := r.step(JobsPath + "?queue=queue:a&limit=2").Next
	r.do("srem", "processes", "gone")
	if page := r.step(JobsPath + "?queue=queue:a&cursor=" + url.QueryEscape(next)); len(page.Jobs) != 1 || page.Jobs[0].ID != "second" {
		t.Errorf("the second page is %+v", page)
	}
}

func TestJobsOfResque(t *testing.T) {
	r := newJobRig(t)
	r.script(resqueQueue + `
		sadd resque:workers host:1:mail host:2:mail
		set resque:worker:host:1:mail {"queue":"mail","run_at":"2027-01-15T07:59:30Z","payload":{"class":"Run","args":[2]}}`)
	failure := `{"failed_at":"2027/01/15 08:00:00 UTC","payload":{"class":"Fail","args":[1]},"exception":"IOError","error":"no","backtrace":["a","b"],"queue":"mail"}`
	r.do("rpush", "resque:failed", strings.Replace(failure, "mail", "other", 1), failure)
	jobs, counts := r.find("queue=resque:queue:mail")
	if len(jobs) != 3 || counts.Unreadable != 0 || jobs[2].Name != "Run" || jobs[2].StartedAt.Unix() != noon.Unix()-30 || jobs[1].State != wire.JobWaiting {
		t.Fatalf("%+v %+v", jobs, counts)
	}
	shown, _ := r.find("queue=resque:queue:mail&id=" + jobs[0].ID)
	want := wire.Job{ID: jobs[0].ID, State: wire.JobFailed, Name: "Fail", Arguments: "[1]", FailedAt: noon.UTC(), Error: "IOError: no", Stack: "a\nb",
		Refusal: &wire.JobRefusal{Reason: "Tercet retries only the jobs of BullMQ and Sidekiq", Command: "Resque::Failure.requeue(1)"}}
	if !reflect.DeepEqual(shown, []wire.Job{want}) || r.count(noon).queues[0].FailedRecently != 1 {
		t.Errorf("got %+v in %+v", shown, r.count(noon).queues)
	}
}

func TestRetryTakesTheJobsThatHadFailedBeforeItBegan(t *testing.T) {
	const n = 2*2*batchJobsMax + 50
	r := newJobRig(t)
	r.failBullMQ(n, func(i int) int { return i / 300 }) // a score spans batches
	first := r.step(JobsPath + "?queue=bull:mail&state=failed&limit=0").First
	// A job that would be retried last fails again.
	r.script("zadd bull:mail:failed 9 0")
	// The jobs that were retried fail again between the batches.
	failedAgain := 0
	counts := r.retry(wire.JobSearch{Queue: "bull:mail", Text: "even", Cursor: first}, func() {
		for _, id := range r.ids("queue=bull:mail&state=waiting") {
			r.script(fmt.Sprintf("hset bull:mail:%s failedReason even\nzadd bull:mail:failed 10 %[1]s", id))
			failedAgain++
		}
		r.script("del bull:mail:wait")
	})
	if counts.Retried != n/2-1 || failedAgain != n/2-1 || counts.Examined != n-1 || r.length("zcard", "bull:mail:failed") != n {
		t.Errorf("%+v, and %d were waiting", counts, failedAgain)
	}
}

// The script is the only guard once a step has read its jobs.
func TestRetryChangesNothingThatHasChangedSinceItWasRead(t *testing.T) {
	r := newJobRig(t)
	for _, c := range []struct {
		queue, change string
		fails         bool
	}{
		{"bull:mail", "zrem bull:mail:failed 0", false},
		{"bull:mail", "zadd bull:mail:failed 2 0", false},
		{"bull:mail", "del bull:mail:0", false},
		{"bull:mail", "hset bull:mail:meta version bullmq:7.0.0", true},
		{"bull:mail", "set bull:mail:marker text", true},
		{"queue:a", "del dead", false},
		{"queue:a", "set queue:a text", true},
	} {
		r.script("flushdb\n" + testedSidekiq + "zadd dead 1 " + deadJob("0", ""))
		r.failBullMQ(1, func(int) int { return 1 })
		page, err := r.takeStep(t.Context(), wire.JobSearch{Queue: c.queue}, wire.JobFailed, false, func(s *step) error {
			retrier := s.retrier()
			prepare := retrier.prepare
			retrier.prepare = func(j *record) (input, string) {
				defer r.script(c.change)
				return prepare(j)
			}
			_, err := s.retry(t.Context())
			return err
		})
		if (err != nil) != c.fails || page.Matched != 1 || page.Retried+page.Refused+r.length("llen", "bull:mail:wait")+r.length("llen", "queue:a") != 0 ||
			c.fails && r.length("zcard", "dead")+r.length("zcard", "bull:mail:failed") != 2 {
			t.Errorf("after %s: %+v, %v", c.change, page, err)
		}
	}
}

func TestRefusedRetries(t *testing.T) {
	r := newJobRig(t)
	for _, c := range []struct{ queue, change, reason string }{
		{"bull:mail", "hset bull:mail:0 parentKey bull:mail:9", "has a parent"},
		{"bull:mail", "hdel bull:mail:meta version", "does not record its version"},
		{"bull:mail", "hset bull:mail:meta version bullmq:5.33.9", "not tested"},
		{"bull:mail", "hset bull:mail:meta version bullmq:6.3.14", "not tested"},
		{"bull:mail", "hset bull:mail:meta version bullmq:6.10.0", "not tested"},
		{"bull:mail", "hset bull:mail:meta version bullmq:6.9.0-beta", "not tested"},
		{"bull:mail", "hset bull:mail:meta version bullmq-pro:6.9.0", "not tested"},
		{"queue:a", "del p", "version is unknown"},
		{"queue:a", "sadd processes q\nhset q info {\"version\":\"7.3.9\"}", `Sidekiq "7.3.9"`},
		{"queue:a", "del dead\nzadd dead 1 " + deadJob("0", `,"bid":"b"`), "has a parent"},
		{"queue:a", "del dead\nzadd dead 1 " + deadJob("0", `,"at":1`), "not as Sidekiq writes it"},
		{"queue:a", "del dead\nzadd dead 1 " + deadJob("0", `,"x":"`+strings.Repeat("x", retriedBytesMax)+`"`), "larger than 256 KiB"},
	} {
		r.script("flushdb\n" + testedSidekiq + "zadd dead 1 " + deadJob("0", ""))
		r.failBullMQ(1, func(int) int { return 1 })
		r.script(c.change)
		got := r.retry(wire.JobSearch{Queue: c.queue, ID: "0"}, func() {})
		if got.Refused != 1 || !strings.Contains(got.Refusal.Reason, c.reason) || !strings.Contains(got.Refusal.Command, `("0")`) ||
			r.length("zcard", "dead")+r.length("zcard", "bull:mail:failed") != 2 {
			t.Errorf("after %.80s: %+v, %+v", c.change, got, got.Refusal)
		}
	}
}

func TestRetryRefusesAQueueThatIsPartlyOnTheUpstream(t *testing.T) {
	r := newJobRig(t)
	r.search.OnUpstream = func(_ int, key string) bool { return key == "queue:a" }
	r.script(testedSidekiq + "zadd dead 1 " + deadJob("0", ""))
	if got := r.retry(wire.JobSearch{Queue: "dead"}, func() {}); got.Refused != 1 || !strings.Contains(got.Refusal.Reason, "upstream") {
		t.Errorf("%+v", got)
	}
}

func TestBatchOfLargeJobsFitsAnEntry(t *testing.T) {
	r := newJobRig(t)
	r.script(testedSidekiq + "sadd queues a")
	const n = limits.EntryBytesMax / retriedBytesMax
	for i := range n {
		r.do("zadd", "dead", strconv.Itoa(i), deadJob(strconv.Itoa(i), `,"x":"`+strings.Repeat("x", retriedBytesMax-100)+`"`))
	}
	if got := r.retry(wire.JobSearch{Queue: "queue:a"}, func() {}); got.Retried != n || r.length("llen", "queue:a") != n {
		t.Errorf("%+v", got)
	}
}

func TestJobRoutesCheckScopesAndInput(t *testing.T) {
	r := newJobRig(t)
	for _, db := range []uint8{3, 0} {
		r.db = db
		r.failBullMQ(1, func(int) int { return 1 })
	}
	const list, retry = JobsPath + "?queue=bull:mail&db=3", RetryPath + ` {"queue":"bull:mail","db":3`
	for _, c := range []struct {
		scope, path string
		status      int
		has         string
	}{
		{"monitor", list, 403, "admin"},
		{"admin:bull*", list, 403, "admin"},
		{"receive", list, 403, "admin"},
		{"monitor", retry + `,"id":"0"}`, 403, "admin"},
		{"admin:bull*", retry + `,"id":"0"}`, 403, "admin"},
		{"admin", JobsPath, 400, "queue must be"},
		{"admin", JobsPath + "?queue=bull:mial", 404, "no job queue is named"},
		{"admin", JobsPath + "?queue=bull:mail", 400, "databases 0 and 3"},
		{"admin", list + "&state=dead", 400, "failed, running"},
		{"admin", list + "&limit=1001", 400, "limit"},
		{"admin", list + "&cursor=0_-1_-", 400, "cursor"},
		{"admin", list + "&text=" + strings.Repeat("x", searchBytesMax+1), 400, "at most 1024"},
		{"admin", retry + "}", 400, "either id or all"},
		{"admin", retry + `,"id":"0"}`, 200, `"retried":1`},
		{"admin", retry + `,"id":"0"}`, 200, `"matched":0`},
		{"admin", list, 200, `"state":"waiting"`},
		{"admin", JobsPath + "?queue=bull:mail&db=0", 200, `"state":"failed"`},
	} {
		if status, body := r.ask(c.scope, c.path); status != c.status || !strings.Contains(body, c.has) {
			t.Errorf("%s %.80s: %d %s", c.scope, c.path, status, body)
		}
	}
	if log := strings.ReplaceAll(r.log.String(), `\"`, ""); !strings.Contains(log, `queue="bull:mail" db=3 retried=1 jobs="0"`) {
		t.Errorf("no audit line in %s", log)
	}
}

func FuzzJobParsers(f *testing.F) {
	var compressed bytes.Buffer
	w := zlib.NewWriter(&compressed)
	_, _ = w.Write([]byte(`["f",null,[1],{}]`))
	_ = w.Close()
	for _, seed := range []string{"0_3_1.5e9", deadJob("a", `,"retry_count":2,"n":12345678901234567890,"s":"\u0026"`), "\n\x04fail0\x02:\x02no", compressed.String(),
		`{"body":"W1tdLHt9XQ==","content-type":"application/json","properties":{"delivery_tag":"a"}}`, "T\n  File \"a\"\n    b\nE: é\"#{`\n", "bullmq:6.9.14"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := parseCursor(text); err == nil && text != "" && c.String() != text {
			t.Errorf("the cursor %q became %q", text, c)
		}
		if start := cut(text, 5); len(start) > 5 || !strings.HasPrefix(text, start) || utf8.ValidString(text) && !utf8.ValidString(start) {
			t.Errorf("%q was cut to %q", text, start)
		}
		if quoted := literal(text); strings.ContainsFunc(quoted[1:len(quoted)-1], func(r rune) bool { return r < ' ' || r > '~' || r == '"' || r == '#' }) {
			t.Errorf("%q is quoted as %s", text, quoted)
		}
		if !strings.Contains(text, lastException(text)) {
			t.Errorf("%q has the exception %q", text, lastException(text))
		}
		if _, after, refusal := requeueSidekiqJob(text, noon); refusal == "" {
			var was, is map[string]json.RawMessage
			if json.Unmarshal([]byte(text), &was) != nil || json.Unmarshal([]byte(after), &is) != nil || !sameJSON(was["args"], is["args"]) {
				t.Errorf("%q became %q", text, after)
			}
		}
		asynqJob, _ := parseAsynqTask([]byte(text))
		celeryJob, _ := parseCeleryRecord(text)
		payload, _ := parseSidekiqWork(text)
		sidekiqJob, _, _ := parseSidekiqRecord(payload + text)
		name, arguments := parseRQCall(text, inflate(text))
		bullMQRangeOf(text)
		for _, r := range []*record{{Job: asynqJob}, celeryJob, sidekiqJob, {Job: wire.Job{Name: name, Arguments: arguments}}} {
			if r != nil {
				if _, err := json.Marshal(r.describe(true)); err != nil {
					t.Errorf("%q: %v", text, err)
				}
			}
		}
	})
}

func sameJSON(a, b []byte) bool {
	var compactA, compactB bytes.Buffer
	return json.Compact(&compactA, a) == nil && json.Compact(&compactB, b) == nil && compactA.String() == compactB.String()
}
