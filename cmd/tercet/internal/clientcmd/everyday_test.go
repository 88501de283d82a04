package clientcmd

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// startNode runs a cluster of one in this process and returns its URL.
func startNode(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node, err := raft.Start(t.Context(), raft.Config{
		Name: "n1", Zone: "a", Dir: t.TempDir(), PeerAddr: l.Addr().String(), PeerListeners: []net.Listener{l},
		WALSegmentSize: 4 << 20, VirtualClock: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })
	srv, err := server.New(server.Options{Backend: node})
	if err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(srv)
	t.Cleanup(web.Close)
	clitest.Await(t, "a leader", func() bool { return node.Ready() == nil })
	return web.URL
}

// terminal runs commands against one server.
type terminal struct {
	t   *testing.T
	url string
}

func (c terminal) run(args ...string) (code int, stdout, stderr string) {
	return c.pipe("", args...)
}

func (c terminal) pipe(stdin string, args ...string) (code int, stdout, stderr string) {
	c.t.Helper()
	return invoke(stdin, append(args, "--server", c.url)...)
}

// must runs a command that has to succeed and returns its output.
func (c terminal) must(args ...string) string {
	c.t.Helper()
	code, out, stderr := c.run(args...)
	if code != 0 {
		c.t.Fatalf("%q: exit %d\n%s%s", args, code, out, stderr)
	}
	return out
}

// fails runs a command that has to end with the exit code and returns what it wrote to stderr.
func (c terminal) fails(code int, args ...string) string {
	c.t.Helper()
	got, out, stderr := c.run(args...)
	if got != code {
		c.t.Fatalf("%q: exit %d, want %d\n%s%s", args, got, code, out, stderr)
	}
	return stderr
}

// messages decodes what receive -o json printed.
func messages(t *testing.T, out string) []wire.Message {
	t.Helper()
	var all []wire.Message
	for dec := json.NewDecoder(strings.NewReader(out)); ; {
		var m wire.Message
		if err := dec.Decode(&m); err == io.EOF {
			return all
		} else if err != nil {
			t.Fatalf("%v in %q", err, out)
		}
		all = append(all, m)
	}
}

// TestMessageWithoutEnd: what never expires is not printed as if it had, long ago.
func TestMessageWithoutEnd(t *testing.T) {
	if text, err := json.Marshal(wireMessage(&api.Delivery{ID: "1"})); err != nil || strings.Contains(string(text), "expiresAt") {
		t.Errorf("%s, %v", text, err)
	}
}

// TestSendIsStoredOnce: the connection ends under the request although the message was stored. It is sent again, and
// stored once.
func TestSendIsStoredOnce(t *testing.T) {
	c := terminal{t, startNode(t)}
	target, err := url.Parse(c.url)
	if err != nil {
		t.Fatal(err)
	}
	requests := 0
	cutting := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests++
		if requests > 1 {
			httputil.NewSingleHostReverseProxy(target).ServeHTTP(w, r)
			return
		}
		answer := httptest.NewRecorder()
		httputil.NewSingleHostReverseProxy(target).ServeHTTP(answer, r)
		if answer.Code != http.StatusCreated {
			t.Errorf("the first send is answered %d", answer.Code)
		}
		panic(http.ErrAbortHandler)
	}))
	defer cutting.Close()
	code, out, stderr := invoke("", "send", "once", "x", "--server", cutting.URL)
	if code != 0 || requests != 2 {
		t.Fatalf("exit %d after %d requests: %s%s", code, requests, out, stderr)
	}
	if got := messages(t, c.must("receive", "once", "--max", "0", "--ack", "-o", "json")); len(got) != 1 {
		t.Errorf("%d messages came out, want 1", len(got))
	}
	// Under a key of the caller's, sending again is no second message.
	for range 2 {
		c.must("send", "keyed", "x", "--idempotency-key", "k-1")
	}
	if got := messages(t, c.must("receive", "keyed", "--max", "0", "--ack", "-o", "json")); len(got) != 1 {
		t.Errorf("%d messages came out under one key, want 1", len(got))
	}
}

// TestEveryday walks a message through the commands of every day.
func TestEveryday(t *testing.T) {
	c := terminal{t, startNode(t)}

	id := strings.TrimSpace(c.must("send", "orders", `{"id": 1}`))
	if id == "" {
		t.Fatal("no message id")
	}
	var s sent
	if err := json.Unmarshal([]byte(c.must("send", "orders", "text", "--header", "X-Origin: here", "--header", "X-Origin: there", "-o", "json")), &s); err != nil || s.MessageID == "" || s.Zones != 1 {
		t.Errorf("sent %+v, %v", s, err)
	}
	if code, out, stderr := c.pipe("\xff\x00 from stdin", "send", "orders"); code != 0 || out == "" {
		t.Fatalf("exit %d, %s", code, stderr)
	}

	if out := c.must("peek", "orders"); out != "{\"id\": 1}\ntext\n\xff\x00 from stdin\n" {
		t.Errorf("peek printed %q", out)
	}
	if out := c.must("peek", "orders", "--from", "1", "--max", "1"); out != "text\n" {
		t.Errorf("peek --from printed %q", out)
	}
	if out := c.must("peek", "orders", "--group", "billing"); out != "{\"id\": 1}\ntext\n\xff\x00 from stdin\n" {
		t.Errorf("peek --group printed %q", out)
	}

	// Without --ack the way to settle it is on stderr, ready to be pasted.
	code, out, stderr := c.run("receive", "orders", "--group", "billing", "--lease", "5m")
	if code != 0 || out != "{\"id\": 1}\n" {
		t.Fatalf("exit %d, %q, %q", code, out, stderr)
	}
	paste := regexp.MustCompile(`tercet (ack orders --group billing \S+)`).FindStringSubmatch(stderr)
	if paste == nil || !strings.Contains(stderr, id) {
		t.Fatalf("stderr %q", stderr)
	}
	c.must(strings.Fields(paste[1])...)
	c.fails(cli.ExitNotFound, strings.Fields(paste[1])...)

	got := messages(t, c.must("receive", "orders", "--group", "billing", "--max", "5", "-o", "json"))
	if len(got) != 2 || string(got[0].Body) != "text" || got[0].ContentType != "text/plain; charset=utf-8" || got[0].DeliveryCount != 1 ||
		string(got[1].Body) != "\xff\x00 from stdin" || got[1].ContentType != "application/octet-stream" {
		t.Fatalf("received %+v", got)
	}
	if h := got[0].Headers; len(h) != 1 || h["X-Origin"] != "here, there" {
		t.Errorf("headers %v", h)
	}
	c.must("extend", "orders", "--group", "billing", "--lease", "10m", got[0].ReceiptHandle)
	c.must("release", "orders", "--group", "billing", got[0].ReceiptHandle)
	c.fails(cli.ExitPrecondition, "extend", "orders", "--group", "billing", "--lease", "10m", got[0].ReceiptHandle)
	again := messages(t, c.must("receive", "orders", "--group", "billing", "-o", "json"))
	if len(again) != 1 || again[0].MessageID != got[0].MessageID || again[0].DeliveryCount != 2 {
		t.Fatalf("received again %+v", again)
	}
	// One good receipt of two: the good one is settled, the exit code tells of the other.
	code, out, _ = c.run("ack", "orders", "--group", "billing", got[0].ReceiptHandle, again[0].ReceiptHandle)
	if code != cli.ExitPrecondition || out != "acknowledged\n" {
		t.Errorf("exit %d, %q", code, out)
	}
	c.must("ack", "orders", "--group", "billing", got[1].ReceiptHandle)
	if stderr := c.fails(cli.ExitOK, "receive", "orders", "--group", "billing"); !strings.Contains(stderr, "no messages") {
		t.Errorf("stderr %q", stderr)
	}
	// Another group has seen nothing of all that.
	if out := c.must("receive", "orders", "--group", "audit", "--max", "0", "--ack"); out != "{\"id\": 1}\ntext\n\xff\x00 from stdin\n" {
		t.Errorf("audit received %q", out)
	}
	if code, _, stderr := c.pipe(strings.Repeat("x", limits.MessageBytesMax+1), "send", "large"); code != 0 {
		t.Fatalf("exit %d, %s", code, stderr)
	}
	if code, out, stderr := c.run("peek", "large"); code != 0 || out != "" || !strings.Contains(stderr, "too large") {
		t.Errorf("a large message: exit %d, %q, %q", code, out, stderr)
	}
}

func TestMistakes(t *testing.T) {
	c := terminal{t, startNode(t)}
	for _, x := range []struct {
		code int
		want string
		args []string
	}{
		{cli.ExitUsage, "name", []string{"send", "no such topic", "x"}},
		{cli.ExitUsage, "--retention", []string{"send", "t", "x", "--retention", "1s"}},
		{cli.ExitUsage, "whole seconds", []string{"send", "t", "x", "--delay", "1500ms"}},
		{cli.ExitUsage, "--delay 8808h0m0s: want 0s to 8784h0m0s", []string{"send", "t", "x", "--delay", "367d"}},
		{cli.ExitUsage, "--durability", []string{"send", "t", "x", "--durability", "most"}},
		{cli.ExitUsage, "--header", []string{"send", "t", "x", "--header", "novalue"}},
		{cli.ExitUsage, "--header", []string{"send", "t", "x", "--header", "a b: c"}},
		{cli.ExitUsage, "--header", []string{"send", "t", "x", "--header", "ä: b"}},
		{cli.ExitUsage, "--header", []string{"send", "t", "x", "--header", "a: b\nc"}},
		{cli.ExitUsage, "a space", []string{"send", "t", "x", "--idempotency-key", "k "}},
		{cli.ExitUsage, "--batch", []string{"send", "t", "x", "--batch", "101"}},
		{cli.ExitUsage, "--inflight", []string{"send", "t", "x", "--inflight", "0"}},
		{cli.ExitUsage, "--idempotency-key", []string{"send", "t", "--jsonl", "--idempotency-key", "k"}},
		{cli.ExitUsage, "leave MESSAGE out", []string{"send", "t", "x", "--jsonl"}},
		{cli.ExitUsage, "--max", []string{"receive", "t", "--max", "-1"}},
		{cli.ExitOK, "nothing was published to this topic", []string{"receive", "odrers"}},
		{cli.ExitUsage, "--wait", []string{"receive", "t", "--wait", "61s"}},
		{cli.ExitUsage, "--lease", []string{"receive", "t", "--lease", "2h"}},
		{cli.ExitUsage, "exclude each other", []string{"receive", "t", "--ack", "--exec", "true"}},
		{cli.ExitUsage, "--parallel", []string{"receive", "t", "--parallel", "0"}},
		{cli.ExitUsage, "arg", []string{"ack", "t"}},
		{cli.ExitUsage, "--lease", []string{"extend", "t", "r", "--lease", "0s"}},
		{cli.ExitUsage, "--max", []string{"peek", "t", "--max", "0"}},
		{cli.ExitUsage, "--max", []string{"peek", "t", "--group", "g", "--max", "11"}},
		{cli.ExitUsage, "exclude each other", []string{"peek", "t", "--group", "g", "--from", "1"}},
		{cli.ExitUsage, "receipt", []string{"ack", "t", "nonsense"}},
		{cli.ExitUsage, "--timeout", []string{"peek", "t", "--timeout", "-1s"}},
		{cli.ExitNotFound, "", []string{"cluster", "remove", "n9"}},
	} {
		args := x.args
		args = append(args[:len(args):len(args)], "--server", c.url)
		code, out, stderr := invoke("", args...)
		if code != x.code || out != "" || !strings.Contains(stderr, x.want) {
			t.Errorf("%q: exit %d, want %d, stdout %q, stderr %q", x.args, code, x.code, out, stderr)
		}
	}
}

// TestDrain receives everything there is with several requests at once: each message is printed once.
func TestDrain(t *testing.T) {
	c := terminal{t, startNode(t)}
	const n = 1000
	if code, _, stderr := c.pipe(numbered(n), "send", "lines", "--jsonl"); code != 0 {
		t.Fatal(stderr)
	}
	out := c.must("receive", "lines", "--max", "0", "--ack", "--parallel", "8")
	seen := map[string]int{}
	for line := range strings.Lines(out) {
		seen[line]++
	}
	for i := range n {
		if seen[fmt.Sprintf("{\"n\":%d}\n", i)] != 1 {
			t.Fatalf("line %d was printed %d times", i, seen[fmt.Sprintf("{\"n\":%d}\n", i)])
		}
	}
	if len(seen) != n {
		t.Errorf("%d different lines", len(seen))
	}
	// A bounded receive takes no more than asked for, whatever the number of requests.
	out = c.must("receive", "lines", "--group", "other", "--max", "25", "--parallel", "8", "--ack")
	if got := strings.Count(out, "\n"); got != 25 {
		t.Errorf("%d messages, want 25", got)
	}
	rest := c.must("receive", "lines", "--group", "other", "--max", "0", "--parallel", "4", "--ack")
	if got := strings.Count(rest, "\n"); got != n-25 {
		t.Errorf("%d messages left, want %d", got, n-25)
	}
}

// TestDrainAfterLoss: one answer never arrives and another one breaks off. What they leased is waited for.
func TestDrainAfterLoss(t *testing.T) {
	c := terminal{t, startNode(t)}
	const n = 150
	if code, _, stderr := c.pipe(numbered(n), "send", "lines", "--jsonl"); code != 0 {
		t.Fatal(stderr)
	}
	target, err := url.Parse(c.url)
	if err != nil {
		t.Fatal(err)
	}
	var receives atomic.Int32
	cutting := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pass := httputil.NewSingleHostReverseProxy(target)
		if filepath.Base(filepath.Dir(r.URL.Path)) != "consumer" {
			pass.ServeHTTP(w, r)
			return
		}
		answer := httptest.NewRecorder()
		pass.ServeHTTP(answer, r)
		switch receives.Add(1) {
		case 1:
			panic(http.ErrAbortHandler)
		case 2:
			w.Write(answer.Body.Bytes()[:answer.Body.Len()/2])
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(answer.Code)
		w.Write(answer.Body.Bytes())
	}))
	defer cutting.Close()
	for try := 1; ; try++ { // a machine that stands still lets the leases run out
		receives.Store(0)
		code, out, stderr := invoke("", "receive", "lines", "--group", fmt.Sprint("g", try), "--max", "0", "--ack", "--lease", "3s", "--server", cutting.URL)
		got := strings.Count(out, "\n")
		if code == cli.ExitOK && got == n {
			break
		}
		if try == 3 {
			t.Fatalf("exit %d, %d lines of %d after %d receives: %s", code, got, n, receives.Load(), stderr)
		}
	}
}

// slowReader takes the first write only once it is told to.
type slowReader struct {
	clitest.Buffer
	first       sync.Once
	blocked, on chan struct{}
}

func (s *slowReader) Write(p []byte) (int, error) {
	s.first.Do(func() {
		close(s.blocked)
		<-s.on
	})
	return s.Buffer.Write(p)
}

// TestSlowReader: whoever reads the output takes longer for a message than its lease lasts. Each comes once, and what was printed is
// acknowledged before the rest.
func TestSlowReader(t *testing.T) {
	c := terminal{t, startNode(t)}
	const n = 100
	if code, _, stderr := c.pipe(numbered(n), "send", "lines", "--jsonl"); code != 0 {
		t.Fatal(stderr)
	}
	cl, err := api.New(api.Options{Servers: []string{c.url}})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	over := func(group string) bool {
		g, err := cl.Group(t.Context(), "lines", group)
		return err == nil && g.Inflight == 0
	}
	for lease := 1; ; lease *= 3 { // a machine that stands still lets a short lease run out
		group := fmt.Sprint("g", lease)
		r := receiveSlowly(t, c.url, "lines", "--group", group, "--max", "0", "--ack", "--lease", fmt.Sprintf("%ds", lease))
		clitest.Await(t, "the first leases to be over", func() bool { return r.extended.Load() >= 3 || over(group) })
		close(r.out.on)
		code := <-r.ended
		if got := strings.Count(r.out.String(), "\n"); code == cli.ExitOK && got == n && r.acknowledged.Load() >= 2 {
			break
		} else if lease == 9 {
			t.Fatalf("exit %d, %d lines of %d, %d acknowledgements after %d extensions: %s", code, got, n, r.acknowledged.Load(), r.extended.Load(), r.stderr.String())
		}
	}
	// Without --ack the leases are the reader's, who has the receipts.
	r := receiveSlowly(t, c.url, "lines", "--group", "own", "--max", "10", "--lease", "1s")
	clitest.Await(t, "the leases to be over", func() bool { return over("own") })
	close(r.out.on)
	if code := <-r.ended; code != cli.ExitOK || r.extended.Load() > 0 {
		t.Errorf("exit %d after %d extensions: %s", code, r.extended.Load(), r.stderr.String())
	}
}

// slowReceive is a `tercet receive` whose output is read only once out.on is closed.
type slowReceive struct {
	out                    *slowReader
	stderr                 clitest.Buffer
	ended                  chan int
	extended, acknowledged atomic.Int32
}

// receiveSlowly begins one, and returns when it has something to print.
func receiveSlowly(t *testing.T, server string, args ...string) *slowReceive {
	t.Helper()
	target, err := url.Parse(server)
	if err != nil {
		t.Fatal(err)
	}
	r := &slowReceive{out: &slowReader{blocked: make(chan struct{}), on: make(chan struct{})}, ended: make(chan int, 1)}
	counting := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		httputil.NewSingleHostReverseProxy(target).ServeHTTP(w, q)
		switch filepath.Base(q.URL.Path) {
		case "extend":
			r.extended.Add(1)
		case "acknowledge":
			r.acknowledged.Add(1)
		}
	}))
	t.Cleanup(counting.Close)
	a := newApp(strings.NewReader(""), r.out, &r.stderr, nil)
	go func() { r.ended <- a.run(append(append([]string{"receive"}, args...), "--server", counting.URL)) }()
	select {
	case <-r.out.blocked:
	case code := <-r.ended:
		t.Fatalf("exit %d before a message was printed: %s", code, r.stderr.String())
	}
	return r
}

func TestExec(t *testing.T) {
	c := terminal{t, startNode(t)}
	c.must("send", "jobs", "one")
	c.must("send", "jobs", "two")
	dir := t.TempDir()
	script := fmt.Sprintf(`cat > %s/$TERCET_MESSAGE_ID; echo "$TERCET_TOPIC $TERCET_GROUP $TERCET_DELIVERY_COUNT $TERCET_CONTENT_TYPE"`, dir)
	if out := c.must("receive", "jobs", "--group", "g", "--exec", script); out != "jobs g 1 text/plain; charset=utf-8\n" {
		t.Errorf("the command printed %q", out)
	}
	files, err := filepath.Glob(dir + "/*")
	if err != nil || len(files) != 1 {
		t.Fatalf("files %v, %v", files, err)
	}
	if body, err := os.ReadFile(files[0]); err != nil || string(body) != "one" {
		t.Errorf("the command was given %q, %v", body, err)
	}
	// A failing command gives the message back, for later, and the run ends. Every delivery is an attempt.
	c.must("group", "set", "jobs", "g", "--max-deliveries", "99")
	stderr := c.fails(cli.ExitFailure, "receive", "jobs", "--group", "g", "--max", "0", "--lease", "1s", "--parallel", "4", "--exec", "exit 7")
	if !strings.Contains(stderr, "exit status 7; released") {
		t.Errorf("stderr %q", stderr)
	}
	got := messages(t, c.must("receive", "jobs", "--group", "g", "-o", "json", "--wait", "60s", "--ack"))
	if len(got) != 1 || string(got[0].Body) != "two" || int(got[0].DeliveryCount) != strings.Count(stderr, "; released")+1 {
		t.Errorf("left: %+v", got)
	}
}

// TestReceiveLimited: a run that has as much at work as its group may is not refused for it. It waits for itself.
func TestReceiveLimited(t *testing.T) {
	c := terminal{t, startNode(t)}
	for range 3 {
		c.must("send", "jobs", "job")
	}
	for group, args := range map[string][]string{
		"exec": {"--parallel", "3", "--exec", "sleep 0.1; cat; echo"},
		"ack":  {"--parallel", "3", "--ack"},
	} {
		c.must("group", "create", "jobs", group)
		c.must("group", "set", "jobs", group, "--max-concurrency", "1")
		if out := c.must(append([]string{"receive", "jobs", "--group", group, "--max", "3"}, args...)...); out != "job\njob\njob\n" {
			t.Errorf("%s: %q", group, out)
		}
	}
	// Of others it waits for as long as it tries again what is refused for the moment.
	c.must("group", "create", "jobs", "held")
	c.must("group", "set", "jobs", "held", "--max-concurrency", "1")
	c.must("receive", "jobs", "--group", "held", "--lease", "1h")
	c.fails(cli.ExitUnavailable, "receive", "jobs", "--group", "held", "--ack", "--timeout", "0s")
}

// TestExecOfOthers: that one message cannot be acknowledged ends the run, and not the command that works on another one.
func TestExecOfOthers(t *testing.T) {
	c := terminal{t, startNode(t)}
	c.must("send", "jobs", "quick")
	c.must("send", "jobs", "slow")
	target, err := url.Parse(c.url)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	var refused sync.Once
	refusing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			refused.Do(func() {
				w.WriteHeader(http.StatusConflict)
				w = nil
			})
		}
		if w != nil {
			httputil.NewSingleHostReverseProxy(target).ServeHTTP(w, r)
		} else if err := os.WriteFile(filepath.Join(dir, "refused"), nil, 0o600); err != nil {
			t.Error(err)
		}
	}))
	defer refusing.Close()
	// The quick command waits for the slow one to start, because no command starts after the refusal.
	script := fmt.Sprintf(`cd %s; await() { until test -e $1; do sleep 0.02; done; }
		if test $(cat) = quick; then await started; else touch started; await refused; sleep 0.2; touch done; fi`, dir)
	code, _, stderr := invoke("", "receive", "jobs", "--max", "2", "--parallel", "2", "--exec", script, "--server", refusing.URL)
	if _, err := os.Stat(filepath.Join(dir, "done")); err != nil || code != cli.ExitPrecondition {
		t.Errorf("exit %d, %v: %s", code, err, stderr)
	}
}

// TestExecProlongs: the lease is extended while the command runs, so that its acknowledgement counts.
func TestExecProlongs(t *testing.T) {
	c := terminal{t, startNode(t)}
	c.must("send", "jobs", "slow")
	// A machine that stands still lets a short lease run out: then a longer one has to do.
	for lease := 1; ; lease *= 3 {
		code, _, stderr := c.run("receive", "jobs", "--wait", "60s", "--lease", fmt.Sprintf("%ds", lease), "--exec", fmt.Sprintf("sleep %d", 2*lease))
		if code == cli.ExitOK {
			break
		}
		if lease == 9 {
			t.Fatalf("exit %d: %s", code, stderr)
		}
	}
	if stderr := c.fails(cli.ExitOK, "receive", "jobs", "--wait", "1s"); !strings.Contains(stderr, "no messages") {
		t.Errorf("it came again: %q", stderr)
	}
}

// TestExecInterrupted: what is at work when the run is interrupted comes to its end, the shell with all that it has begun.
func TestExecInterrupted(t *testing.T) {
	c := terminal{t, startNode(t)}
	c.must("send", "jobs", "begun")
	dir := t.TempDir()
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(dir, name))
		return err == nil
	}
	var out, stderr clitest.Buffer
	signals := make(chan os.Signal, 1)
	a := newApp(strings.NewReader(""), &out, &stderr, signals)
	ended := make(chan int)
	script := fmt.Sprintf(`cd %s; touch begun; until test -e on; do sleep 0.02; done; touch done`, dir)
	go func() { ended <- a.run([]string{"receive", "jobs", "--exec", script, "--server", c.url}) }()
	clitest.Await(t, "the command to begin", func() bool { return exists("begun") })
	signals <- os.Interrupt
	if err := os.WriteFile(filepath.Join(dir, "on"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if code := <-ended; code != cli.ExitOK || !exists("done") {
		t.Errorf("exit %d: %s", code, stderr.String())
	}
	if said := c.fails(cli.ExitOK, "receive", "jobs"); !strings.Contains(said, "no messages") {
		t.Errorf("it was not acknowledged: %q", said)
	}
}

// TestTail follows a topic from before it exists until an interrupt, which is no failure.
func TestTail(t *testing.T) {
	c := terminal{t, startNode(t)}
	var out, stderr clitest.Buffer
	signals := make(chan os.Signal, 1)
	a := newApp(strings.NewReader(""), &out, &stderr, signals)
	ended := make(chan int)
	go func() { ended <- a.run([]string{"tail", "news", "--server", c.url}) }()
	c.must("send", "news", "first")
	clitest.Await(t, "the first message", func() bool { return out.String() == "first\n" })
	for i := range 150 {
		c.must("send", "news", fmt.Sprint(i))
	}
	clitest.Await(t, "the others", func() bool { return strings.HasSuffix(out.String(), "\n149\n") })
	signals <- os.Interrupt
	if code := <-ended; code != 0 {
		t.Errorf("exit %d: %s", code, stderr.String())
	}
	if got := strings.Count(out.String(), "\n"); got != 151 {
		t.Errorf("%d lines", got)
	}

	// --last begins before the end.
	out = clitest.Buffer{}
	go func() { ended <- a.run([]string{"tail", "news", "--last", "2", "--server", c.url}) }()
	clitest.Await(t, "the last two", func() bool { return out.String() == "148\n149\n" })
	signals <- os.Interrupt
	<-ended

	// A topic that is made anew is followed from its first message on.
	c.must("send", "notes", "one")
	out = clitest.Buffer{}
	go func() { ended <- a.run([]string{"tail", "notes", "--server", c.url}) }()
	clitest.Await(t, "the old one's message", func() bool { return out.String() == "one\n" })
	c.must("topic", "delete", "notes", "--confirm", "notes")
	c.must("send", "notes", "two")
	clitest.Await(t, "the new one's message", func() bool { return out.String() == "one\ntwo\n" })
	signals <- os.Interrupt
	<-ended
}

func TestClusterStatus(t *testing.T) {
	c := terminal{t, startNode(t)}
	out := c.must("cluster", "status")
	for _, want := range []string{"leader n1", "durability in-sync", "in sync: a", "NODE", "n1", "leader", "yes"} {
		if !strings.Contains(out, want) {
			t.Errorf("status lacks %q:\n%s", want, out)
		}
	}
	var doc wire.Cluster
	if err := json.Unmarshal([]byte(c.must("cluster", "status", "-o", "json")), &doc); err != nil || doc.Leader != "n1" || len(doc.Nodes) != 1 {
		t.Errorf("%+v, %v", doc, err)
	}
}
