package e2e

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// pushArgs let a node push to endpoints on this machine.
var pushArgs = []string{"--push-allow", "127.0.0.0/8,::1/128", "--virtual-clock"}

// pushSecret signs the pushes of these tests.
var pushSecret = "whsec_" + base64.StdEncoding.EncodeToString([]byte("a secret of thirty-two bytes....."[:32]))

// subscription is what tests look at of the document.
type subscription struct {
	ID     string `json:"id"`
	Topic  string `json:"topic"`
	Group  string `json:"consumerGroup"`
	URL    string `json:"url"`
	Change string `json:"change"`
	State  *struct {
		State     string `json:"state"`
		Breaker   string `json:"breaker"`
		Inflight  int    `json:"inflight"`
		Requests  uint64 `json:"requests"`
		LastError string `json:"lastError"`
	} `json:"state"`
}

// subscribe creates a subscription and fails the test unless it is there then.
func subscribe(t *testing.T, c *harness.Client, members map[string]any) subscription {
	t.Helper()
	body, err := json.Marshal(members)
	if err != nil {
		t.Fatal(err)
	}
	var s subscription
	a := c.Do(t.Context(), http.MethodPost, "/v1/subscriptions", map[string]string{"Content-Type": "application/json"}, bytes.NewReader(body))
	if a.Status != http.StatusCreated || json.Unmarshal(a.Body, &s) != nil || s.ID == "" {
		t.Fatalf("create a subscription: %v", a)
	}
	return s
}

// advance moves the cluster's clock.
func advance(t *testing.T, c *harness.Client, by time.Duration) {
	t.Helper()
	advanceAndWait(t, c, by, 2*time.Second)
}

// advanceAndWait moves the clock, which stands still for handlers for so long.
func advanceAndWait(t *testing.T, c *harness.Client, by, wait time.Duration) {
	t.Helper()
	a := c.Do(t.Context(), http.MethodPost, "/v1/clock/advance", map[string]string{"Content-Type": "application/json"},
		strings.NewReader(fmt.Sprintf(`{"seconds":%d,"waitSeconds":%d}`, int64(by.Seconds()), int64(wait.Seconds()))))
	if a.Status != http.StatusOK {
		t.Fatalf("advance the clock: %v", a)
	}
}

// groupFigures are a group's, as /v1 shows them.
type groupFigures struct {
	Inflight     int    `json:"inflight"`
	Acknowledged uint64 `json:"acknowledged"`
}

func figures(t *testing.T, c *harness.Client, topic, group string) groupFigures {
	t.Helper()
	var g groupFigures
	if a := c.Do(t.Context(), http.MethodGet, "/v1/topics/"+topic+"/groups/"+group+"?rates=false", nil, nil); a.Status == http.StatusOK {
		if err := json.Unmarshal(a.Body, &g); err != nil {
			t.Fatal(err)
		}
	}
	return g
}

// An order is what the applications are sent, a report what their handlers tell the test. The handler of a held order
// ends when the test says so.
type order struct {
	ID      int    `json:"id"`
	FailOn  []int  `json:"failOn,omitempty"`
	Hold    bool   `json:"hold,omitempty"`
	Padding string `json:"padding,omitempty"`
}

type report struct {
	Order    order
	Metadata struct {
		MessageID     string
		DeliveryCount int
		TopicName     string
		ConsumerGroup string
		CreatedAt     time.Time
		ExpiresAt     time.Time
	}
	// Trace is what the push said of the producer's trace.
	Trace string
}

// reports starts what the handlers report to. Each value sent to proceed lets the handler of one held order end.
func reports(t *testing.T) (url string, got <-chan report, proceed chan<- struct{}) {
	ch, held := make(chan report, 1024), make(chan struct{})
	s := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var rep report
		body, err := io.ReadAll(r.Body) // all of it: the end of a connection is noticed only behind the body
		if err == nil {
			err = json.Unmarshal(body, &rep)
		}
		if err != nil {
			t.Errorf("report: %v", err)
		}
		ch <- rep
		if rep.Order.Hold {
			select {
			case <-held:
			case <-r.Context().Done():
			}
		}
	}))
	t.Cleanup(s.Close)
	return s.URL, ch, held
}

func nextReport(t *testing.T, ch <-chan report) report {
	t.Helper()
	select {
	case r := <-ch:
		return r
	case <-time.After(60 * time.Second):
		t.Fatal("no handler ran")
		return report{}
	}
}

// applicationDir returns an empty folder beside the installed packages.
func applicationDir(t *testing.T, name string) string {
	t.Helper()
	return directoryBeside(t, "push", name)
}

// directoryBeside makes an empty directory from which the npm packages of another resolve.
func directoryBeside(t *testing.T, packages, name string) string {
	t.Helper()
	harness.InstallPackages(t, packages)
	if err := os.MkdirAll(packages+"/.app", 0o777); err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp(packages+"/.app", name+"-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	if dir, err = filepath.Abs(dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

// application copies an example and what the test puts in its place into a folder beside the installed packages.
func application(t *testing.T, name string) string {
	t.Helper()
	dir := applicationDir(t, name)
	for _, from := range []string{filepath.Join("../../examples", name), filepath.Join("push", name)} {
		err := filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			rel, err := filepath.Rel(from, path)
			if err != nil {
				return err
			}
			if d.IsDir() {
				if d.Name() == "node_modules" || d.Name() == ".next" {
					return fs.SkipDir
				}
				return os.MkdirAll(filepath.Join(dir, rel), 0o777)
			}
			data, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			return os.WriteFile(filepath.Join(dir, rel), data, 0o666)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	newProject(t, dir, nil).run("tercet init") // an example has no copy of the client
	return dir
}

// serveApplication starts an application, in production unless env says otherwise, and waits until it answers.
func serveApplication(t *testing.T, dir string, env []string, argv ...string) (base string, app *harness.Process) {
	t.Helper()
	port := strconv.Itoa(harness.FreePorts(t, 1))
	env = append([]string{"PORT=" + port, "NODE_ENV=production", "NEXT_TELEMETRY_DISABLED=1"}, env...)
	p := harness.StartProcess(t, filepath.Join(t.TempDir(), "app.log"), dir, env, argv...)
	harness.Until(t, 60*time.Second, "the application", func() error {
		if !p.Alive() {
			t.Fatalf("the application ended:\n%s", p.Log())
		}
		c, err := net.Dial("tcp", "127.0.0.1:"+port)
		if err == nil {
			c.Close()
		}
		return err
	})
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the application says:\n%s", p.Log())
		}
	})
	return "http://127.0.0.1:" + port, p
}

// TestPushSDK pushes to real applications, Next.js with handleCallback and Express with handleNodeCallback, each with
// the unmodified client in its newest and its oldest release, which shows a token that may do no more than it needs.
func TestPushSDK(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	config := filepath.Join(t.TempDir(), "tercet.yaml")
	if err := os.WriteFile(config, fmt.Appendf(nil, `auth:
  tokens:
    - {name: test, sha256: %x, scopes: ["publish", "receive", "admin"]}
    - {name: application, sha256: %x, scopes: ["publish:options-*", "publish:development*", "receive"]}
`, sha256.Sum256([]byte("test-secret")), sha256.Sum256([]byte("application-secret"))), 0o600); err != nil {
		t.Fatal(err)
	}
	c := harness.Start(t, harness.Options{Args: append([]string{"--config", config}, pushArgs...), Token: "test-secret"})
	followers, leader := c.Followers()
	reportURL, got, proceed := reports(t)
	// The environment of nodes is without TERCET_ variables, which are the applications' here.
	env := []string{"WEBHOOK_SECRET=" + pushSecret, "TEST_REPORT=" + reportURL, "TERCET_URL=" + followers[0].URL(), "TERCET_TOKEN=application-secret"}
	releases := []string{"process-order", "oldest"}
	lead := client(t, leader)

	expressDir := application(t, "express")
	express, _ := serveApplication(t, expressDir, env, "node", "server.js")
	// The clients extend leases by their own clocks, the real one. That takes a while, in which the other application is
	// built.
	var long []pushed
	for _, route := range releases {
		long = append(long, pushLong(t, lead, "long-"+route, express+"/api/queues/"+route, got))
	}
	dir := application(t, "nextjs")
	build := exec.CommandContext(t.Context(), "node", "../../node_modules/next/dist/bin/next", "build")
	build.Dir = dir
	build.Env = append(append(harness.Environment(), env...), "NODE_ENV=production", "NEXT_TELEMETRY_DISABLED=1")
	if text, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, text)
	}
	nextjs, _ := serveApplication(t, dir, env, "node", "../../node_modules/next/dist/bin/next", "start", "-H", "127.0.0.1")
	t.Run("a handler that outlives its lease", func(t *testing.T) { endLong(t, lead, long, got, proceed) })

	for _, app := range []struct{ name, base string }{{"express", express}, {"nextjs", nextjs}} {
		t.Run(app.name, func(t *testing.T) {
			for _, route := range releases {
				t.Run(route, func(t *testing.T) {
					pushRoute(t, leader, followers[1], app.name+"-"+route, app.base+"/api/queues/"+route, got)
				})
			}
			t.Run("retry", func(t *testing.T) {
				pushRetry(t, lead, app.name+"-retry", app.base+"/api/queues/retry", order{ID: 9, FailOn: []int{1}}, got)
				// The client asks for this one by its ID.
				pushRetry(t, lead, app.name+"-retry-large", app.base+"/api/queues/retry", order{ID: 10, FailOn: []int{1}, Padding: strings.Repeat("x", 400<<10)}, got)
			})
			t.Run("unsigned", func(t *testing.T) { pushUnsigned(t, app.base+"/api/queues/process-order", got) })
		})
	}
	for _, route := range releases {
		t.Run("options/"+route, func(t *testing.T) {
			pushOptions(t, lead, express, route, got, proceed)
		})
	}
	t.Run("development", func(t *testing.T) { pushDevelopment(t, lead, expressDir, env, got) })
	t.Run("the leader dies", func(t *testing.T) {
		var urls []string
		for _, route := range releases {
			urls = append(urls, express+"/api/queues/"+route)
		}
		pushThroughKill(t, leader, client(t, followers[0]), urls, got, proceed)
	})
	leader.Start()
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
}

// pushUnsigned sends an application what the queue has not signed, or not now.
func pushUnsigned(t *testing.T, url string, got <-chan report) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(pushSecret, "whsec_"))
	if err != nil {
		t.Fatal(err)
	}
	signature := func(at time.Time, body string) map[string]string {
		m := hmac.New(sha256.New, key)
		fmt.Fprintf(m, "msg_1.%d.%s", at.Unix(), body)
		return map[string]string{"webhook-id": "msg_1", "webhook-timestamp": fmt.Sprint(at.Unix()), "webhook-signature": "v1," + base64.StdEncoding.EncodeToString(m.Sum(nil))}
	}
	for _, headers := range []map[string]string{
		nil,
		{"webhook-id": "msg_1", "webhook-timestamp": fmt.Sprint(time.Now().Unix()), "webhook-signature": "v1,AAAA"},
		{"webhook-id": "msg_1", "webhook-timestamp": "0", "webhook-signature": ""},
		signature(time.Now(), `{"id":2}`),                 // of another body
		signature(time.Now().Add(-time.Hour), `{"id":1}`), // heard an hour ago and sent again
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(`{"id":1}`))
		if err != nil {
			t.Fatal(err)
		}
		for name, v := range headers {
			req.Header.Set(name, v)
		}
		for name, v := range map[string]string{"ce-type": "com.vercel.queue.v2beta", "ce-vqsqueuename": "t", "ce-vqsconsumergroup": "g", "ce-vqsmessageid": "m",
			"ce-vqsreceipthandle": "r", "content-type": "application/json"} {
			req.Header.Set(name, v)
		}
		res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != http.StatusUnauthorized {
			t.Errorf("with %v: %s", headers, res.Status)
		}
	}
	select {
	case r := <-got:
		t.Errorf("a handler ran: %+v", r)
	default:
	}
}

// pushed is a message that a handler has.
type pushed struct {
	topic, id string
	until     time.Time
}

// sendOrder publishes an order and returns its message's ID.
func sendOrder(t *testing.T, c *harness.Client, topic string, o order) string {
	t.Helper()
	body, err := json.Marshal(o)
	if err != nil {
		t.Fatal(err)
	}
	return publishWith(t, c, topic, body, map[string]string{"Content-Type": "application/json"}).ID
}

// sendFrom has an application send an order with the newest client, in the trace that it is called in.
func sendFrom(t *testing.T, app, topic, trace string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, app+"/send/"+topic, strings.NewReader(`{"id":1}`))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Traceparent", trace)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusOK {
		t.Fatalf("send: %s", res.Status)
	}
}

// groupTimeline is what the topic's only group did with a message.
type groupTimeline struct {
	State       string
	LeasedUntil time.Time
}

func timeline(t *testing.T, c *harness.Client, topic, id string) groupTimeline {
	t.Helper()
	var s struct{ Groups []groupTimeline }
	a := c.Do(t.Context(), http.MethodGet, "/v1/topics/"+topic+"/messages/"+id, nil, nil)
	if err := json.Unmarshal(a.Body, &s); err != nil || len(s.Groups) != 1 {
		t.Fatalf("the timeline of %s: %v, %v", id, a, err)
	}
	return s.Groups[0]
}

// awaitAcknowledged waits until a group has nothing in flight and has acknowledged that many messages.
func awaitAcknowledged(t *testing.T, c *harness.Client, topic, group string, n uint64) {
	t.Helper()
	harness.Until(t, 30*time.Second, "acknowledgements of "+topic, func() error {
		if g := figures(t, c, topic, group); g.Acknowledged != n || g.Inflight != 0 {
			return fmt.Errorf("%+v, want %d", g, n)
		}
		return nil
	})
}

// pushLong pushes a message whose handler goes on until endLong.
func pushLong(t *testing.T, c *harness.Client, topic, url string, got <-chan report) pushed {
	t.Helper()
	subscribe(t, c, map[string]any{"topic": topic, "consumerGroup": "g", "url": url, "secret": pushSecret, "leaseSeconds": 30})
	p := pushed{topic: topic, id: sendOrder(t, c, topic, order{ID: 1, Hold: true})}
	if r := nextReport(t, got); r.Metadata.MessageID != p.id {
		t.Fatalf("%+v", r)
	}
	p.until = timeline(t, c, topic, p.id).LeasedUntil
	return p
}

// endLong waits until the clients have extended the leases, lets the first ones run out, and then the handlers end.
func endLong(t *testing.T, c *harness.Client, long []pushed, got <-chan report, proceed chan<- struct{}) {
	for _, p := range long {
		harness.Until(t, 60*time.Second, "a longer lease of "+p.topic, func() error {
			if !timeline(t, c, p.topic, p.id).LeasedUntil.After(p.until.Add(30 * time.Second)) {
				return errNotYet
			}
			return nil
		})
	}
	advance(t, c, 31*time.Second)
	for _, p := range long {
		if g := figures(t, c, p.topic, "g"); g.Inflight != 1 || g.Acknowledged != 0 {
			t.Errorf("%s, after its first lease: %+v", p.topic, g)
		}
	}
	for range long {
		proceed <- struct{}{}
	}
	for _, p := range long {
		awaitAcknowledged(t, c, p.topic, "g", 1)
	}
	select {
	case r := <-got:
		t.Errorf("it was pushed again: %+v", r)
	default:
	}
}

// pushOptions takes one route through what a subscription can ask for.
func pushOptions(t *testing.T, c *harness.Client, app, route string, got <-chan report, proceed chan<- struct{}) {
	prefix, url := "options-"+route, app+"/api/queues/"+route
	subscribeTo := func(topic string, options map[string]any) {
		t.Helper()
		members := map[string]any{"topic": topic, "consumerGroup": "g", "url": url, "secret": pushSecret}
		maps.Copy(members, options)
		subscribe(t, c, members)
	}
	subscribeTo(prefix+"-marker", nil)
	markers := uint64(0)
	// nothing fails the test if another handler runs before that of a message which is published now.
	nothing := func(when string) {
		t.Helper()
		markers++
		id := sendOrder(t, c, prefix+"-marker", order{ID: 1})
		if r := nextReport(t, got); r.Metadata.MessageID != id {
			t.Errorf("%s: %+v", when, r)
		}
		awaitAcknowledged(t, c, prefix+"-marker", "g", markers)
	}

	t.Run("maxConcurrency", func(t *testing.T) {
		topic := prefix + "-concurrency"
		const count, most = 6, 2
		for i := range count {
			sendOrder(t, c, topic, order{ID: i, Hold: true})
		}
		subscribeTo(topic, map[string]any{"maxConcurrency": most})
		for range most {
			nextReport(t, got)
		}
		for left := count - most; left >= 0; left-- {
			nothing("at the limit")
			if g := figures(t, c, topic, "g"); g.Inflight != most {
				t.Errorf("%d are in flight, want %d", g.Inflight, most)
			}
			if left > 0 {
				proceed <- struct{}{}
				nextReport(t, got)
			}
		}
		for range most {
			proceed <- struct{}{}
		}
		awaitAcknowledged(t, c, topic, "g", count)
		// Who polls the topic is another group, and has everything as well.
		if n := len(receiveAll(t, c, topic, "polls")); n != count {
			t.Errorf("a group that polls was given %d messages, want %d", n, count)
		}
	})
	t.Run("initialDelaySeconds", func(t *testing.T) {
		topic := prefix + "-initial"
		subscribeTo(topic, map[string]any{"initialDelaySeconds": 600})
		id := sendOrder(t, c, topic, order{ID: 1})
		nothing("at once")
		advance(t, c, 540*time.Second) // the clock goes on by itself as well
		nothing("after 540 s")
		advance(t, c, 61*time.Second)
		if r := nextReport(t, got); r.Metadata.MessageID != id || r.Metadata.DeliveryCount != 1 {
			t.Errorf("%+v", r)
		}
		awaitAcknowledged(t, c, topic, "g", 1)
	})
	t.Run("maxDeliveries", func(t *testing.T) {
		topic := prefix + "-deliveries"
		subscribeTo(topic, map[string]any{"maxDeliveries": 2, "retryAfterSeconds": 10})
		sendOrder(t, c, topic, order{ID: 1, FailOn: []int{1, 2, 3}})
		for count := 1; count <= 2; count++ {
			if r := nextReport(t, got); r.Metadata.DeliveryCount != count {
				t.Errorf("%+v, want delivery %d", r, count)
			}
			harness.Until(t, 30*time.Second, "the release", func() error {
				if g := figures(t, c, topic, "g"); g.Inflight != 0 {
					return fmt.Errorf("%+v", g)
				}
				return nil
			})
			advance(t, c, 11*time.Second)
		}
		nothing("after two deliveries")
	})
	t.Run("trace", func(t *testing.T) {
		const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
		topic := prefix + "-trace"
		subscribeTo(topic, nil)
		sendFrom(t, app, topic, parent)
		if r := nextReport(t, got); r.Trace != parent {
			t.Errorf("the push says %q of the trace, want %q", r.Trace, parent)
		}
		awaitAcknowledged(t, c, topic, "g", 1)
	})
	t.Run("wildcard", func(t *testing.T) {
		topics := []string{prefix + "-wild-a", prefix + "-wild-b"}
		subscribeTo(prefix+"-wild-*", nil)
		for _, topic := range topics {
			id := sendOrder(t, c, topic, order{ID: 1})
			if r := nextReport(t, got); r.Metadata.MessageID != id || r.Metadata.TopicName != topic {
				t.Errorf("%+v", r)
			}
			awaitAcknowledged(t, c, topic, "g", 1)
		}
	})
	t.Run("queue v1beta", func(t *testing.T) {
		topic := prefix + "-v1beta"
		subscribeTo(topic, map[string]any{"type": "queue/v1beta"})
		id := sendOrder(t, c, topic, order{ID: 1})
		if r := nextReport(t, got); r.Metadata.MessageID != id || r.Order.ID != 1 {
			t.Errorf("%+v", r)
		}
		awaitAcknowledged(t, c, topic, "g", 1)
	})
	t.Run("deployment", func(t *testing.T) {
		topic := prefix + "-deployment"
		subscribeTo(topic, map[string]any{"deploymentId": "dpl_1", "url": url + "/dpl_1"})
		sendOrder(t, c, topic, order{ID: 1})
		nothing("for no deployment")
		for i, padding := range []string{"", strings.Repeat("x", 400<<10)} { // the client asks for the second one by its ID
			body, err := json.Marshal(order{ID: 2, Padding: padding})
			if err != nil {
				t.Fatal(err)
			}
			id := publishWith(t, c, topic, body, map[string]string{"Content-Type": "application/json", "Vqs-Deployment-Id": "dpl_1"}).ID
			if r := nextReport(t, got); r.Metadata.MessageID != id {
				t.Errorf("%+v", r)
			}
			awaitAcknowledged(t, c, topic, "g", uint64(i+1))
		}
	})
	t.Run("forced backoff", func(t *testing.T) {
		// The 33rd delivery comes after 32 s, and from then on each after twice the time of the one before: the 41st after 542 s.
		const failures = 41
		topic := prefix + "-backoff"
		subscribeTo(topic, map[string]any{"retryAfterSeconds": 1})
		o := order{ID: 1}
		for n := range failures {
			o.FailOn = append(o.FailOn, n+1)
		}
		sendOrder(t, c, topic, o)
		for range 10 { // each has a minute of real time
			advanceAndWait(t, c, time.Minute, time.Minute)
		}
		deliveries := len(got)
		if deliveries <= 33 || deliveries > failures {
			t.Errorf("%d deliveries within ten minutes, want %d", deliveries, failures)
		}
		advance(t, c, 15*time.Minute)
		for n := range failures + 1 {
			if r := nextReport(t, got); r.Metadata.DeliveryCount != n+1 {
				t.Errorf("%+v, want delivery %d", r.Metadata, n+1)
			}
		}
		awaitAcknowledged(t, c, topic, "g", 1)
	})
}

// pushDevelopment starts the application as developers do. The client then runs the handlers that vercel.json names by itself for
// what the application sends, as the same group, beside the pushes: each message is handled once all the same. With a
// deployment's name in the environment it leaves them to the pushes.
func pushDevelopment(t *testing.T, c *harness.Client, dir string, env []string, got <-chan report) {
	for _, deployment := range []string{"", "VERCEL_DEPLOYMENT_ID=dev"} {
		more := []string{"NODE_ENV=development"}
		topics := []string{"development-alone", "development"}
		if deployment != "" {
			more, topics = append(more, deployment), []string{"development-dev"}
		}
		url, app := serveApplication(t, dir, append(more, env...), "node", "server.js")
		for _, topic := range topics {
			if topic != "development-alone" {
				subscribe(t, c, map[string]any{"topic": topic, "consumerGroup": "server_Djs", "url": url + "/api/queues/process-order", "secret": pushSecret})
			}
			sendFrom(t, url, topic, "")
			if r := nextReport(t, got); r.Metadata.TopicName != topic || r.Metadata.DeliveryCount != 1 {
				t.Errorf("%+v", r)
			}
			awaitAcknowledged(t, c, topic, "server_Djs", 1)
		}
		if itself := strings.Contains(app.Log(), "Message sent"); itself != (deployment == "") {
			t.Errorf("with %q the client runs handlers by itself: %t", deployment, itself)
		}
	}
	select {
	case r := <-got:
		t.Errorf("handled again: %+v", r)
	default:
	}
}

// pushThroughKill kills the leader while handlers run, in each release of the client: nothing is lost, and only what was
// in flight may come twice.
func pushThroughKill(t *testing.T, leader *harness.Node, via *harness.Client, urls []string, got <-chan report, proceed chan<- struct{}) {
	const each, held = 50, 8
	topic := func(i int) string { return fmt.Sprint("killed-", i) }
	seen, inflight, topics := map[string]int{}, map[string]bool{}, map[string]string{}
	publishEach := func(n int, hold bool) {
		t.Helper()
		for i := range urls {
			for number := range n {
				id := sendOrder(t, via, topic(i), order{ID: number, Hold: hold})
				seen[id], topics[id] = 0, topic(i)
				if hold {
					inflight[id] = true
				}
			}
		}
	}
	// handled waits until a handler has had every message.
	handled := func() {
		t.Helper()
		for missing := len(seen); missing > 0; {
			missing = 0
			for _, n := range seen {
				if n == 0 {
					missing++
				}
			}
			if missing > 0 {
				seen[nextReport(t, got).Metadata.MessageID]++
			}
		}
	}
	acknowledged := func(n uint64) func() error {
		return func() error {
			for i := range urls {
				if g := figures(t, via, topic(i), "g"); g.Acknowledged < n {
					return fmt.Errorf("%s: %+v, want %d", topic(i), g, n)
				}
			}
			return nil
		}
	}
	for i, url := range urls {
		subscribe(t, via, map[string]any{"topic": topic(i), "consumerGroup": "g", "url": url, "secret": pushSecret})
	}
	publishEach(each, false)
	handled()
	harness.Until(t, 30*time.Second, "acknowledgements", acknowledged(each))
	publishEach(held, true)
	handled()

	leader.Kill()
	for range inflight {
		proceed <- struct{}{} // each handler ends and acknowledges, while nobody leads
	}
	publishEach(each, false)
	handled()
	// The clock must not pass the end of a lease whose handler is about to acknowledge.
	for id := range seen {
		if inflight[id] {
			continue
		}
		harness.Until(t, 60*time.Second, "the acknowledgement of "+id, func() error {
			if s := timeline(t, via, topics[id], id); s.State != "acknowledged" {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
	}
	// A client that could not acknowledge leaves its message to the end of the lease.
	if harness.Poll(5*time.Second, acknowledged(2*each+held)) != nil {
		advance(t, via, 61*time.Second)
		twice := make(chan struct{})
		defer close(twice)
		go func() {
			for range inflight {
				select {
				case proceed <- struct{}{}:
				case <-twice:
					return
				}
			}
		}()
		harness.Until(t, 60*time.Second, "what was in flight", acknowledged(2*each+held))
	}
	for more := true; more; {
		select {
		case r := <-got:
			seen[r.Metadata.MessageID]++
		default:
			more = false
		}
	}
	again := 0
	for id, n := range seen {
		switch {
		case n > 1 && inflight[id]:
			again++
		case n > 1:
			t.Errorf("%s, which was not in flight, was handled %d times", id, n)
		}
	}
	t.Logf("the leader died with %d messages in flight, of %d; %d were handled again", len(inflight), len(seen), again)
}

// pushRoute takes one route through a message's life.
func pushRoute(t *testing.T, leader, other *harness.Node, topic, url string, got <-chan report) {
	via, lead := client(t, other), client(t, leader)
	const group = "process-order"
	subscribe(t, via, map[string]any{"topic": topic, "consumerGroup": group, "url": url, "secret": pushSecret, "retryAfterSeconds": 300})
	acknowledged := uint64(0)
	send := func(o order) string {
		t.Helper()
		return sendOrder(t, via, topic, o)
	}
	done := func() {
		t.Helper()
		acknowledged++
		awaitAcknowledged(t, lead, topic, group, acknowledged)
	}
	expect := func(id string, o order, count int) {
		t.Helper()
		r := nextReport(t, got)
		m := r.Metadata
		if r.Order.ID != o.ID || r.Order.Padding != o.Padding || m.MessageID != id || m.DeliveryCount != count || m.TopicName != topic || m.ConsumerGroup != group {
			t.Errorf("the handler got order %d, %d bytes, %+v; want order %d, message %s, delivery %d", r.Order.ID, len(r.Order.Padding), m, o.ID, id, count)
		}
		// The oldest release does not tell its handlers.
		if life := m.ExpiresAt.Sub(m.CreatedAt); !m.ExpiresAt.IsZero() && life != 24*time.Hour {
			t.Errorf("the message lives for %v", life)
		}
	}

	small := order{ID: 1}
	expect(send(small), small, 1)
	done()
	// Too large to travel with its push: the client asks for it by its ID.
	large := order{ID: 2, Padding: strings.Repeat("x", 400<<10)}
	expect(send(large), large, 1)
	done()
	for _, o := range []order{{ID: 3, FailOn: []int{1, 2}}, {ID: 4, FailOn: []int{1, 2}, Padding: large.Padding}} {
		id := send(o)
		for count := 1; count <= 3; count++ {
			expect(id, o, count)
			if count == 3 {
				break
			}
			// The failed delivery is over at once, also where the client had asked for the message by its ID.
			harness.Until(t, 20*time.Second, "the release", func() error {
				if g := figures(t, lead, topic, group); g.Inflight != 0 {
					return fmt.Errorf("%+v", g)
				}
				return nil
			})
			timeline := lead.Do(t.Context(), http.MethodGet, "/v1/topics/"+topic+"/messages/"+id, nil, nil)
			// A handler that takes over a second reports its error itself, and so without the response's status.
			if !regexp.MustCompile(`"(HTTP 500: )?Error: the order says so`).Match(timeline.Body) {
				t.Errorf("the handler's error is not recorded: %s", timeline.Body)
			}
			advance(t, lead, 301*time.Second)
		}
		done()
	}
}

// pushRetry has a handler say itself when its message comes again.
func pushRetry(t *testing.T, lead *harness.Client, topic, url string, o order, got <-chan report) {
	t.Helper()
	subscribe(t, lead, map[string]any{"topic": topic, "consumerGroup": "g", "url": url, "secret": pushSecret, "retryAfterSeconds": 10})
	body, err := json.Marshal(o)
	if err != nil {
		t.Fatal(err)
	}
	p := lead.Publish(t.Context(), topic, body, map[string]string{"Content-Type": "application/json"})
	if p.Outcome != harness.OK {
		t.Fatal(p.Answer)
	}
	if r := nextReport(t, got); r.Metadata.DeliveryCount != 1 {
		t.Errorf("%+v", r)
	}
	// The answer is 200, and the lease now ends in 600 s: nothing is due before.
	harness.Until(t, 20*time.Second, "the answer", func() error {
		var l struct{ Subscriptions []subscription }
		a := lead.Do(t.Context(), http.MethodGet, "/v1/subscriptions?limit=1000", nil, nil)
		if err := json.Unmarshal(a.Body, &l); err != nil {
			return err
		}
		for _, s := range l.Subscriptions {
			if s.Topic == topic && s.State != nil && s.State.Requests == 1 && s.State.Inflight == 0 {
				return nil
			}
		}
		return errors.New("not answered")
	})
	advanceAndWait(t, lead, 540*time.Second, 0) // nobody is at work, though the lease runs
	state := "leased"
	if strings.HasPrefix(topic, "nextjs") { // the helper reports the error, which is recorded by a release
		state = "waiting"
	}
	if s := timeline(t, lead, topic, p.ID); s.State != state || len(got) > 0 {
		t.Errorf("after 540 s: %+v, and %d more runs", s, len(got))
	}
	advance(t, lead, 61*time.Second)
	if r := nextReport(t, got); r.Metadata.DeliveryCount != 2 {
		t.Errorf("%+v", r)
	}
}

// pushes is an endpoint that acknowledges what it is sent, except for what the test holds on to.
type pushes struct {
	*httptest.Server
	mu sync.Mutex
	// seen counts requests by message, at their times.
	seen map[string][]time.Time
	// hold keeps requests waiting while it is set.
	hold    bool
	held    map[string]bool
	release chan struct{}
	ack     *harness.Client
}

func newPushes(t *testing.T, ack *harness.Client) *pushes {
	p := &pushes{seen: map[string][]time.Time{}, held: map[string]bool{}, release: make(chan struct{}), ack: ack}
	p.Server = httptest.NewServer(p)
	t.Cleanup(func() { close(p.release); p.Close() })
	return p
}

// ServeHTTP implements http.Handler.
func (p *pushes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	id := r.Header.Get("ce-vqsmessageid")
	p.mu.Lock()
	p.seen[id] = append(p.seen[id], time.Now())
	hold := p.hold
	if hold {
		p.held[id] = true
	}
	p.mu.Unlock()
	if hold {
		select {
		case <-p.release:
		case <-r.Context().Done():
		}
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if a := p.ack.Ack(ctx, r.Header.Get("ce-vqsqueuename"), r.Header.Get("ce-vqsconsumergroup"), r.Header.Get("ce-vqsreceipthandle")); a.Outcome != harness.OK {
		w.WriteHeader(http.StatusInternalServerError)
	}
}

func (p *pushes) count(id string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.seen[id])
}

// TestPushFailover kills the leader in the middle of pushing: the next one goes on at once, and what was in flight,
// and only that, comes again when its lease is over.
func TestPushFailover(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{Args: pushArgs})
	followers, leader := c.Followers()
	via := client(t, followers[0])
	app := newPushes(t, via)
	subscribe(t, via, map[string]any{"topic": "orders", "consumerGroup": "g", "url": app.URL, "leaseSeconds": 600})
	const each = 50
	var acked, inflight, after []string
	for i := range each {
		acked = append(acked, publish(t, via, "orders", fmt.Appendf(nil, "%d", i)).ID)
	}
	wait := func(what string, ids []string, n int) {
		t.Helper()
		harness.Until(t, 30*time.Second, what, func() error {
			for _, id := range ids {
				if app.count(id) < n {
					return fmt.Errorf("%s was pushed %d times, want %d", id, app.count(id), n)
				}
			}
			return nil
		})
	}
	wait("the first messages", acked, 1)
	harness.Until(t, 20*time.Second, "acknowledgements", func() error {
		if g := figures(t, via, "orders", "g"); g.Acknowledged != each {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	app.mu.Lock()
	app.hold = true
	app.mu.Unlock()
	for i := range 8 {
		inflight = append(inflight, publish(t, via, "orders", fmt.Appendf(nil, "in flight %d", i)).ID)
	}
	wait("the messages in flight", inflight, 1)
	app.mu.Lock()
	app.hold = false
	app.mu.Unlock()

	killed := time.Now()
	leader.Kill()
	for i := range each {
		after = append(after, publish(t, via, "orders", fmt.Appendf(nil, "after %d", i)).ID)
	}
	wait("the messages after the leader was killed", after, 1)
	// Pushed is not acknowledged: the clock must not pass the end of their leases before they are.
	harness.Until(t, 20*time.Second, "their acknowledgements", func() error {
		if g := figures(t, via, "orders", "g"); g.Acknowledged != 2*each {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	app.mu.Lock()
	first := time.Time{}
	for _, id := range after {
		if at := app.seen[id][0]; first.IsZero() || at.Before(first) {
			first = at
		}
	}
	app.mu.Unlock()
	t.Logf("the first push after the kill came after %v", first.Sub(killed).Round(time.Millisecond))

	for _, id := range inflight {
		if n := app.count(id); n != 1 {
			t.Errorf("%s was pushed %d times while its lease ran", id, n)
		}
	}
	advance(t, via, 601*time.Second)
	wait("what was in flight", inflight, 2)
	harness.Until(t, 20*time.Second, "acknowledgements", func() error {
		if g := figures(t, via, "orders", "g"); g.Inflight != 0 {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	for _, id := range append(acked, after...) {
		if n := app.count(id); n != 1 {
			t.Errorf("%s, which was not in flight, was pushed %d times", id, n)
		}
	}
	leader.Start()
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
}

// A follower that is killed costs pushes nothing, and a leader that is stopped hands them over.
func TestPushRollingRestart(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{Args: pushArgs})
	_, leader := c.Followers()
	var via []*harness.Client
	for _, n := range c.Nodes {
		via = append(via, client(t, n))
	}
	other := c.Nodes[0]
	if other == leader {
		other = c.Nodes[1]
	}
	app := newPushes(t, client(t, other))
	subscribe(t, via[0], map[string]any{"topic": "order-*", "consumerGroup": "g", "url": app.URL})
	var ids []string
	for i := range 20 {
		ids = append(ids, publish(t, via[0], fmt.Sprintf("order-%d", i%5), []byte("m")).ID)
	}
	leader.Stop()
	up := client(t, other)
	for i := range 20 {
		ids = append(ids, publish(t, up, fmt.Sprintf("order-%d", i%7), []byte("m")).ID)
	}
	harness.Until(t, 30*time.Second, "all messages", func() error {
		for _, id := range ids {
			if app.count(id) == 0 {
				return fmt.Errorf("%s was not pushed", id)
			}
		}
		return nil
	})
	for _, id := range ids {
		if n := app.count(id); n != 1 {
			t.Errorf("%s was pushed %d times", id, n)
		}
	}
}

// TestPushDev has `tercet dev` push a deployment's messages to an application as its vercel.json says, and follow the file.
func TestPushDev(t *testing.T) {
	project := t.TempDir()
	file := filepath.Join(project, "vercel.json")
	write := func(route, topic string) {
		t.Helper()
		text := fmt.Sprintf(`{"functions": {"app/(jobs)/api/queues/%s/route.ts": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": %q, "maxDeliveries": 1}]}}}`, route, topic)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("first", "order-*")
	got := make(chan string, 64)
	var last atomic.Pointer[http.Header]
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		last.Store(&r.Header)
		if strings.HasSuffix(r.URL.Path, "second") {
			w.WriteHeader(http.StatusInternalServerError)
		}
		got <- r.URL.Path + " " + r.Header.Get("ce-vqsqueuename") + " " + r.Header.Get("ce-vqsconsumergroup")
	}))
	t.Cleanup(app.Close)
	args, httpPort := devArguments(t, filepath.Join(t.TempDir(), "dev"), "-o", "json", "--app", strings.Replace(app.URL, "127.0.0.1", "localhost", 1), "--vercel-json", file,
		"--deployment-id", "dpl_1", "--virtual-clock")
	dev := startDev(t, args)
	document(t, dev)
	cl := harness.NewClient(fmt.Sprintf("http://127.0.0.1:%d", httpPort))
	t.Cleanup(cl.Close)
	expect := func(want string) {
		t.Helper()
		select {
		case line := <-got:
			if line != want {
				t.Errorf("pushed %q, want %q", line, want)
			}
		case <-time.After(60 * time.Second):
			t.Fatalf("nothing was pushed:\n%s", dev.Log())
		}
	}
	said := func(text string) {
		t.Helper()
		harness.Until(t, 30*time.Second, text, func() error {
			if !strings.Contains(dev.Log(), text) {
				return errNotYet
			}
			return nil
		})
	}
	send := func(topic string, more ...string) {
		t.Helper()
		header := map[string]string{"Vqs-Deployment-Id": "dpl_1"}
		for i := 0; i < len(more); i += 2 {
			header[more[i]] = more[i+1]
		}
		publishWith(t, cl, topic, []byte("m"), header)
	}
	publish(t, cl, "order-0", []byte("of no deployment")) // a push of it would be one that is not expected
	send("order-1", "Vqs-Delay-Seconds", "3600")
	advance(t, cl, time.Hour)
	expect("/api/queues/first order-1 app_S_28jobs_29_Sapi_Squeues_Sfirst_Sroute_Dts")
	// A mistake leaves things as they are.
	if err := os.WriteFile(file, []byte(`{"functions"`), 0o600); err != nil {
		t.Fatal(err)
	}
	said("the subscriptions stay as they are")
	send("order-2")
	expect("/api/queues/first order-2 app_S_28jobs_29_Sapi_Squeues_Sfirst_Sroute_Dts")
	write("second", "jobs")
	said("no longer pushing order-*")
	send("jobs")
	expect("/api/queues/second jobs app_S_28jobs_29_Sapi_Squeues_Ssecond_Sroute_Dts")
	harness.Until(t, 30*time.Second, "the dead letter", func() error {
		if a := cl.Do(t.Context(), "GET", "/v1/topics/jobs/groups", nil, nil); !strings.Contains(string(a.Body), `"parked":1`) {
			return fmt.Errorf("%s", a.Body)
		}
		return nil
	})
	_, printed, _ := strings.Cut(dev.Log(), "WEBHOOK_SECRET=whsec_")
	printed, _, _ = strings.Cut(printed, "\n")
	key, _ := base64.StdEncoding.DecodeString(printed)
	mac, header := hmac.New(sha256.New, key), last.Load()
	fmt.Fprintf(mac, "%s.%s.m", header.Get("webhook-id"), header.Get("webhook-timestamp"))
	if header.Get("webhook-signature") != "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)) || strings.Contains(dev.Log(), "earlier secret") {
		t.Errorf("the push is not signed with the printed secret:\n%s", dev.Log())
	}
	if err := dev.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if code, err := dev.WaitExit(30 * time.Second); err != nil || code != 0 {
		t.Errorf("tercet dev ended with %d, %v", code, err)
	}
}
