package jobqueues

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// rig is a node with a Monitor. test/frameworks checks the layouts against the real frameworks; these tests have what they do not write.
type rig struct {
	*Monitor
	tb   testing.TB
	node *raft.Node
	db   uint8
	log  strings.Builder
}

func newRig(tb testing.TB) *rig { return rigOn(tb, nodetest.Start(tb, 1)[0]) }

func rigOn(tb testing.TB, node *raft.Node) *rig {
	r := &rig{Monitor: New(Options{Node: node}), tb: tb, node: node}
	tb.Cleanup(r.Close)
	return r
}

func (r *rig) do(words ...string) {
	r.tb.Helper()
	call := proto.Call{DB: r.db}
	for _, word := range words {
		call.Args = append(call.Args, []byte(word))
	}
	reply, err := r.node.Propose(r.tb.Context(), raft.Proposal{Command: call.AppendTo(nil)})
	if err != nil || reply.Stream == nil {
		r.tb.Fatal(words[:2], reply, err)
	}
	if value, _ := kv.Decode(reply.Stream.Value); value.Type == kv.TypeError {
		r.tb.Fatalf("%s: %s", words[:2], value.Bytes)
	}
}

// script runs a command for each line. Its words have no spaces.
func (r *rig) script(lines string) {
	r.tb.Helper()
	for line := range strings.Lines(strings.TrimSpace(lines)) {
		r.do(strings.Fields(line)...)
	}
}

// noon is the time of a test's count. In milliseconds, 1799999940000 is a minute earlier.
var noon = time.Unix(1_800_000_000, 0)

// lines searches and counts at a time, and returns a line for each queue: waiting, running, delayed and failed jobs, and the oldest's age.
func (r *rig) lines(now time.Time) (lines []string) {
	r.search.complete = r.search.scan(func() bool { return true })
	for _, q := range r.count(now).queues {
		line := fmt.Sprint(q.Framework, " ", q.Name)
		for _, n := range []count{q.Waiting, q.Running, q.Delayed, q.Failed} {
			if n == nil {
				line += " ?"
			} else {
				line += fmt.Sprint(" ", *n)
			}
		}
		switch {
		case q.OldestSeconds == nil:
			line += " ?"
		case q.OldestIsMinimum:
			line += fmt.Sprint(" >=", *q.OldestSeconds)
		default:
			line += fmt.Sprint(" ", *q.OldestSeconds)
		}
		if q.Paused {
			line += " paused"
		}
		lines = append(lines, line)
	}
	return lines
}

func (r *rig) expect(now time.Time, want ...string) {
	r.tb.Helper()
	if got := r.lines(now); !slices.Equal(got, want) {
		r.tb.Errorf("got %q\nwant %q", got, want)
	}
}

const (
	bullMQQueue = `
		hset bull:mail:meta opts.maxLenEvents 10000
		hset bull:mail:1 timestamp 1799999940000 opts {}
		lpush bull:mail:wait 1`
	resqueQueue = `
		sadd resque:queues mail
		rpush resque:queue:mail {"class":"Mail","args":[]}`
	sidekiqQueue = `
		sadd queues default
		lpush queue:default {"jid":"a","queue":"default","enqueued_at":1799999880.5}`
	celeryQueue = "sadd _kombu.binding.celery celery\x06\x16\x06\x16celery\n" + `lpush celery {"properties":{"delivery_tag":"a"}}`
)

func TestLayouts(t *testing.T) {
	r := newRig(t)
	for _, c := range []struct {
		name, script string
		want         []string
	}{
		{"keys that only have a framework's names", `
			hset post:1:meta title x
			rpush post:1:wait 1
			set user:7:id 7
			rpush user:7:active 1
			hset user:7:1 timestamp 1799999940000
			set bull:x:id 3
			rpush bull:x:wait a b c
			sadd queues a
			rpush queue:a text
			zadd schedule 1 monday
			sadd processes init
			sadd rq:queues a queue:a
			sadd asynq:queues a
			sadd _kombu.binding.celery nonsense`, nil},
		{"Resque", resqueQueue + `
			sadd resque:queues idle
			sadd resque:workers host:1:mail host:2:*
			set resque:worker:host:1:mail {"queue":"mail","run_at":"2027-01-15T07:59:30Z","payload":{"class":"Mail","args":[]}}
			rpush resque:failed {"queue":"mail","payload":{"class":"Mail","args":[1]},"backtrace":[]}
			rpush resque:mail_failed {}`, []string{"resque resque:queue:mail 1 1 0 2 ?", "resque resque:queue:idle 0 0 0 0 0"}},
		{"Resque with a namespace, paused, and with resque-scheduler", `
			sadd shop:queues mail
			sadd shop:workers host:1:mail
			set shop:worker:host:1:mail:started today
			set shop:pause-all-workers true
			zadd shop:delayed_queue_schedule 1800000060 1800000060`, []string{"resque shop:queue:mail 0 0 ? 0 0 paused"}},
		{"keys that are named like Resque's", `
			sadd resque:queues mail
			sadd resque:workers ada
			set resque:worker:ada {"queue":"mail"}
			rpush resque:failed {"queue":"mail"}
			rpush resque:queue:mail {"class":"first"}`, nil},
		{"Sidekiq with a namespace and a paused queue", `
			sadd shop:queues a b
			sadd shop:paused a
			lpush shop:queue:a {"jid":"a","queue":"a","enqueued_at":1799990000000}
			lpush shop:queue:b {"jid":"b","queue":"b","enqueued_at":1799999999}
			zadd shop:dead 1 {"jid":"c","queue":"b"}`, []string{"sidekiq shop:queue:b 1 0 0 1 1", "sidekiq shop:queue:a 1 0 0 0 10000 paused"}},
		{"Sidekiq with only a scheduled job", `zadd schedule 1 {"jid":"a","queue":"a"}`, []string{"sidekiq queue:a 0 0 1 0 0"}},
		{"another program's keys beside Sidekiq's", sidekiqQueue + `
			zadd dead 1 parrot
			set retry 3`, []string{"sidekiq queue:default 1 0 ? ? 119.5"}},
		{"a state of another type", bullMQQueue + "\nset bull:mail:failed 9", []string{"bullmq bull:mail 1 0 0 ? 60"}},
		{"the marker of BullMQ 4", bullMQQueue + "\nrpush bull:mail:wait 0:0", []string{"bullmq bull:mail 1 0 0 0 >=60"}},
		{"the groups of BullMQ Pro", bullMQQueue + "\nzadd bull:mail:groups 1 g", []string{"bullmq bull:mail ? 0 0 0 >=60"}},
		{"a time in another unit", bullMQQueue + "\nhset bull:mail:1 timestamp 1799999940", []string{"bullmq bull:mail 1 0 0 0 ?"}},
		{"a job that was promoted early", bullMQQueue + "\nhset bull:mail:1 opts {\"delay\":90000}", []string{"bullmq bull:mail 1 0 0 0 ?"}},
		{"jobs at the front hide the oldest", bullMQQueue + `
			hset bull:mail:2 timestamp 1799999990000 opts {}
			hset bull:mail:3 timestamp 1799999999000 opts {}
			rpush bull:mail:wait 2 3
			lpush bull:mail:wait 3`, []string{"bullmq bull:mail 4 0 0 0 >=10"}},
		{"another program's list under a Celery queue's name", celeryQueue + "\nrpush celery stalk", []string{"celery celery ? ? ? ? ?"}},
		{"Celery with another separator", "sadd _kombu.binding.a a--a\n" + `lpush a-9 {"properties":{"delivery_tag":"a"}}`, []string{"celery a 1 ? ? ? ?"}},
		{"RQ with another prefix for its lists", `
			sadd rq:queues shop:mail
			rpush shop:mail a
			hset rq:job:a enqueued_at 2027-01-15T07:59:30.000000Z`, []string{"rq shop:mail 1 ? ? ? 30"}},
		{"Celery's events and remote control", `
			sadd _kombu.binding.celeryev a::b
			sadd _kombu.binding.celery.pidbox a::c
			sadd _kombu.binding. a::d`, nil},
		{"a Celery queue with two exchanges", celeryQueue + "\nsadd _kombu.binding.other a::celery", []string{"celery celery 1 ? ? ? ?"}},
		{"RQ with expired and permanent failures", `
			sadd rq:queues rq:queue:a
			zadd rq:failed:a -1 kept 1799999999 expired 1800000001 recent`, []string{"rq rq:queue:a 0 0 0 2 0"}},
		{"Asynq before 0.18", `
			sadd asynq:queues a
			rpush asynq:{a} task
			rpush asynq:{a}:active task`, nil},
		{"a name that is not UTF-8", "hset bull:\xff:meta opts.maxLenEvents 1", []string{`bullmq "bull:\xff" 0 0 0 0 0`}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r.tb, r.db = t, 3
			r.do("flushdb")
			r.script(c.script)
			r.expect(noon, c.want...)
		})
	}
}

func TestUndatedJobAgesWhileItIsSeen(t *testing.T) {
	r := newRig(t)
	r.script(celeryQueue)
	r.expect(noon, "celery celery 1 ? ? ? ?")
	r.do("lpush", "celery\x06\x169", `{"properties":{"delivery_tag":"b"}}`)
	r.expect(noon.Add(time.Minute), "celery celery 2 ? ? ? >=60")
	r.do("rpop", "celery")
	r.expect(noon.Add(90*time.Second), "celery celery 1 ? ? ? >=30")
	r.do("rpop", "celery\x06\x169")
	r.expect(noon.Add(time.Hour), "celery celery 0 ? ? ? 0")
	if len(r.firstSeen) > 0 {
		t.Error(r.firstSeen)
	}
}

func TestResqueJobAgesUntilItsWorkersProgress(t *testing.T) {
	r := newRig(t)
	r.script(resqueQueue + "\nsadd resque:workers host:1:high,ma* host:2:other")
	r.expect(noon, "resque resque:queue:mail 1 0 0 0 ?")
	r.do("incr", "resque:stat:processed:host:2:other")
	r.expect(noon.Add(time.Minute), "resque resque:queue:mail 1 0 0 0 >=60")
	r.do("incr", "resque:stat:processed:host:1:high,ma*")
	r.expect(noon.Add(time.Hour), "resque resque:queue:mail 1 0 0 0 ?")
}

func TestLargeSetIsNotDividedAmongQueues(t *testing.T) {
	r := newRig(t)
	r.script(sidekiqQueue + "\n" + `zadd retry 1 {"jid":"r","queue":"default"}`)
	add := []string{"zadd", "schedule"}
	for i := range jobsReadMax + 1 {
		add = append(add, "1", fmt.Sprintf(`{"jid":"%d","queue":"default"}`, i))
		if len(add) > 500 || i == jobsReadMax {
			r.do(add...)
			add = add[:2]
		}
	}
	r.expect(noon, "sidekiq queue:default 1 0 ? 0 119.5", "sidekiq retry 0 ? 1 ? 0", "sidekiq schedule 0 ? 10001 ? 0")

	r.do("del", "schedule", "retry")
	r.expect(noon, "sidekiq queue:default 1 0 0 0 119.5")
}

func TestKeysOnTheUpstreamAreUnknown(t *testing.T) {
	r := newRig(t)
	r.search.OnUpstream = func(_ int, key string) bool { return !strings.HasPrefix(key, "queue") }
	r.script(sidekiqQueue + bullMQQueue)
	r.expect(noon, "sidekiq queue:default 1 ? ? ? 119.5")
	get := r.serve()
	for name, known := range map[string]bool{"queue:default": true, "queue:empty": true, "bull:mail": false} {
		if status, body := get("admin", ListPath+"?queue="+name); status != 200 || strings.Contains(body, `"depth"`) != known {
			t.Errorf("%s: %d %s", name, status, body)
		}
	}
}

func TestTooManyQueues(t *testing.T) {
	testenv.Integration(t)
	r := newRig(t)
	for first := 0; first <= queuesMax; first += 250 {
		add := []string{"sadd", "rq:queues"}
		for i := range 250 {
			add = append(add, "rq:queue:"+strconv.Itoa(first+i))
		}
		r.do(add...)
	}
	r.search.complete = r.search.scan(func() bool { return true })
	if c := r.count(noon); len(c.queues) != queuesMax || !c.partial {
		t.Errorf("%d queues, partial: %v", len(c.queues), c.partial)
	}
}

// serve returns a function that makes a GET request with a token that has one scope.
func (r *rig) serve() func(scope, path string) (int, string) {
	var tokens []auth.Token
	const padding = "-0123456789abcdefghij"
	for i, scope := range []string{"admin", "monitor", "receive", "admin:bull*"} {
		hash, _ := auth.HashSecret(strings.Trim(scope, "*") + padding)
		tokens = append(tokens, auth.Token{Name: fmt.Sprint("t", i), SHA256: hash, Scopes: []string{scope}})
	}
	authenticator, err := auth.New(auth.Options{Tokens: tokens})
	if err != nil {
		r.tb.Fatal(err)
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(r.Monitor)
	srv, err := server.New(server.Options{Backend: r.node, Authorizer: authenticator, Registerer: registry, Gatherer: registry,
		Logger:     hclog.New(&hclog.LoggerOptions{Output: &r.log}),
		Extensions: []server.Extension{r.Extension()}})
	if err != nil {
		r.tb.Fatal(err)
	}
	return func(scope, path string) (int, string) {
		method := http.MethodGet
		path, body, posts := strings.Cut(path, " ")
		if posts {
			method = http.MethodPost
		}
		request, response := httptest.NewRequestWithContext(r.tb.Context(), method, path, strings.NewReader(body)), httptest.NewRecorder()
		request.Header.Set("Content-Type", wire.MediaJSON)
		request.Header.Set("Authorization", "Bearer "+strings.Trim(scope, "*")+padding)
		srv.ServeHTTP(response, request)
		return response.Code, response.Body.String()
	}
}

func TestRoutesShowNamesOnlyToAdmins(t *testing.T) {
	r := newRig(t)
	r.script(bullMQQueue + sidekiqQueue + "\nsadd paused default")
	r.lines(noon)
	get := r.serve()
	for _, c := range []struct {
		scope, path   string
		status        int
		has, lacksAll string
	}{
		{"admin", ListPath, 200, `"name":"bull:mail"`, "jid"},
		{"admin", ListPath + "?limit=0", 200, `"total":2,"totals":{"waiting":2,"running":0,"delayed":0,"failed":0},"depth":1,"queues":[]`, "mail"},
		{"admin", ListPath + "?match=q*", 200, `"name":"queue:default"`, "mail"},
		{"admin", ListPath + "?limit=-1", 400, "limit", "mail"},
		{"admin", ListPath + "?queue=", 400, "queue", "default"},
		{"admin", ListPath + "/metrics", 200, `tercet_job_queue_paused{db="0",framework="sidekiq",queue="queue:default"} 1`, "jid"},
		{"monitor", ListPath, 200, `"namesHidden":true,"total":2`, "mail default"},
		{"monitor", ListPath + "?queue=bull:mail", 200, `"name":"bull:mail"`, "default"},
		{"monitor", ListPath + "?queue=bull:*", 200, `"depth":0`, "mail"},
		{"monitor", ListPath + "?match=b*", 403, "admin", "default"},
		{"monitor", ListPath + "/metrics", 403, "admin", "default"},
		{"monitor", ListPath + "/metrics?queue=bull:mail", 200, `tercet_job_queue_jobs{db="0",framework="bullmq",queue="bull:mail",state="waiting"} 1`, "default"},
		{"monitor", "/metrics", 200, `tercet_jobs{framework="sidekiq",state="waiting"} 1`, "mail queue:default"},
		{"receive", ListPath, 403, "", "mail"},
		{"admin:bull*", ListPath, 403, "", "mail"},
	} {
		status, body := get(c.scope, c.path)
		if status != c.status || !strings.Contains(body, c.has) || slices.ContainsFunc(strings.Fields(c.lacksAll), func(s string) bool { return strings.Contains(body, s) }) {
			t.Errorf("%s with %s: %d %s", c.path, c.scope, status, body)
		}
	}
}

func TestPausedQueueIsNotOld(t *testing.T) {
	r := newRig(t)
	r.script(bullMQQueue + "\nhset bull:mail:1 timestamp 1700000000000\nhset bull:mail:meta paused 1")
	r.lines(noon)
	if _, body := r.serve()("monitor", "/metrics"); !strings.Contains(body, `tercet_jobs_oldest_waiting_seconds{framework="bullmq"} 0`+"\n") {
		t.Error(body)
	}
}

// With many keys, a search takes minutes.
func TestQueuesBeforeTheSearchHasEnded(t *testing.T) {
	r := newRig(t)
	r.db = 15
	r.script(bullMQQueue + sidekiqQueue)
	r.search.ended, r.search.rest = time.Now(), time.Hour
	get := r.serve()
	for _, c := range []struct {
		query    string
		total    int
		hasDepth bool
	}{{"", 1, false}, {"?queue=bull:other", 0, false}, {"?queue=bull:mail", 1, true}, {"", 2, false}} {
		var list wire.JobQueues
		_, body := get("admin", ListPath+c.query)
		if err := json.Unmarshal([]byte(body), &list); err != nil || !list.Partial || list.Total != c.total || (list.Depth != nil) != c.hasDepth {
			t.Errorf("%q: %s", c.query, body)
		}
	}
}

func TestOnlyScrapesWithoutQueuesRestLonger(t *testing.T) {
	first := newRig(t)
	first.script(bullMQQueue + "\nhset bull:known:meta opts.maxLenEvents 10000")
	for _, c := range []struct {
		path         string
		rested       time.Duration
		known, finds bool
		has          string
	}{
		{path: ListPath, rested: time.Minute},
		{path: ListPath, rested: searchRestMax, finds: true},
		{path: "/metrics", rested: searchRestMax, has: "tercet_jobs_partial 0\n"},
		{path: "/metrics", rested: time.Hour, has: "tercet_jobs_partial 1\n"},
		{path: ListPath + "/metrics", rested: time.Hour},
		{path: "/metrics", rested: 2 * time.Hour, finds: true},
		{path: "/metrics", rested: searchRestMax, known: true, finds: true},
	} {
		r := rigOn(t, first.node)
		r.search.ended, r.search.rest, r.search.complete = time.Now().Add(-c.rested), 2*time.Hour, true
		if c.known {
			r.search.guess(func(*framework) []string { return []string{"bull:known"} })
		}
		status, body := r.serve()("admin", c.path)
		r.search.running.Wait()
		if sites, _ := r.search.found(); status != http.StatusOK || (len(sites) == 2) != c.finds || !strings.Contains(body, c.has) {
			t.Errorf("%+v: %d sites after %d %s", c, len(sites), status, body)
		}
	}
}

func TestSlowCountDelaysNoRequestThatHasARecentOne(t *testing.T) {
	r := newRig(t)
	r.script(sidekiqQueue)
	first, err := r.current(t.Context(), byClient, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.search.running.Wait()
	release := make(chan struct{})
	defer close(release)
	r.search.OnUpstream = func(int, string) bool { <-release; return false }
	r.search.rest, r.due = time.Hour, time.Now()
	if c, err := r.current(t.Context(), byClient, nil); c != first {
		t.Errorf("got %v, %v", c, err)
	}
	r.mu.Lock()
	r.due = time.Now().Add(-countOverdueMax)
	r.mu.Unlock()
	if _, impatient := r.recount(); impatient != nil {
		t.Error("an old count would be served")
	}
}

func TestNodeWithoutQuorumSaysThatItIsStale(t *testing.T) {
	testenv.Integration(t)
	nodes := nodetest.Start(t, 3)
	r := rigOn(t, nodes[0])
	r.script(sidekiqQueue)
	get := r.serve()
	await := func(path string, status int, has string) {
		t.Helper()
		testenv.Until(t, path, func() error {
			if got, body := get("admin", path); got != status || !strings.Contains(body, has) {
				return fmt.Errorf("%d %s", got, body)
			}
			return nil
		})
	}
	await(ListPath, 200, `"waiting":1`)
	nodes[1].Close()
	nodes[2].Close()
	await(ListPath, 503, "")
	await(ListPath+"?stale=true", 200, `"stale":true,"total":1`)
	for _, path := range []string{"/metrics", ListPath + "/metrics"} {
		if status, body := get("admin", path); status != 200 || strings.Contains(body, "tercet_job") {
			t.Errorf("%s: %d %s", path, status, body)
		}
	}
}

func TestOpenAPIListsEveryRoute(t *testing.T) {
	var document struct{ Paths map[string]map[string]any }
	routes := new(Monitor).Extension().Routes
	if err := yaml.Unmarshal(openAPI, &document); err != nil || len(document.Paths) != len(routes) {
		t.Fatal(document, err)
	}
	for _, route := range routes {
		if document.Paths[route.Pattern][strings.ToLower(route.Method)] == nil {
			t.Errorf("openapi.yaml lacks %s", route.Pattern)
		}
	}
}

func FuzzParsers(f *testing.F) {
	f.Add("celery\x06\x16\x06\x16celery", "celery")
	f.Add("a::a", "")
	f.Add(`{"jid":"a","queue":"b"}`, "a")
	f.Fuzz(func(t *testing.T, text, exchange string) {
		if name, separator, ok := parseCeleryBinding(text, exchange); ok && !strings.HasSuffix(text, separator+name) {
			t.Errorf("%q has the queue %q and the separator %q", text, name, separator)
		}
		if j, ok := parseSidekiqJob([]byte(text)); ok && j.Queue == "" {
			t.Errorf("%q has no queue", text)
		}
	})
}
