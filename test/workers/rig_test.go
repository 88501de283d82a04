package workers

import (
	"bufio"
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

const (
	// group has characters that Vercel's Python SDK would escape.
	group = "the_group-1"

	adminToken   = "admin-token-of-the-contract-test"
	publishToken = "publish-token-of-the-contract-test"
	receiveToken = "receive-token-of-the-contract-test"

	// patience bounds every wait, as an argument of harness.Patience.
	patience = 15 * time.Second
)

// A cluster has the three tokens.
type cluster struct {
	*harness.Cluster
	urls  []string
	admin *api.Client
	// ca is the file of the nodes' CA, if they use TLS.
	ca string
}

func startCluster(t testing.TB, o harness.Options) *cluster {
	o.Token = adminToken
	return withTokens(t, harness.Start(t, o), o)
}

func withTokens(t testing.TB, nodes *harness.Cluster, o harness.Options) *cluster {
	c := &cluster{Cluster: nodes}
	for _, n := range c.Nodes {
		c.urls = append(c.urls, n.URL())
	}
	options := api.Options{Servers: c.urls, Token: adminToken, Patience: harness.Patience(patience)}
	if o.TLS != nil {
		c.ca, options.TLS = o.TLS.CA, o.TLS.Client
	}
	var err error
	if c.admin, err = api.New(options); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.admin.Close)
	for _, token := range [][]string{{adminToken, "admin", "publish", "receive"}, {publishToken, "publish"}, {receiveToken, "receive"}} {
		hash := fmt.Sprintf("%x", sha256.Sum256([]byte(token[0])))
		if _, err := c.admin.CreateToken(t.Context(), wire.NewToken{Name: token[1], Scopes: token[1:], SHA256: hash}, true); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// A rig is one scenario's topic, handler and processes.
type rig struct {
	testing.TB
	program
	admin *api.Client
	ca    string
	topic string
	// urls are what the next process gets in TERCET_URL.
	urls    []string
	handler *handler
}

func newRig(t testing.TB, c *cluster, p program) *rig {
	topic := regexp.MustCompile(`\W`).ReplaceAllString(t.Name(), "-")
	return &rig{TB: t, program: p, admin: c.admin, ca: c.ca, topic: topic, urls: c.urls, handler: newHandler(t)}
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// await returns a channel's next value.
func await[T any](r *rig, what string, from <-chan T) (value T) {
	r.Helper()
	select {
	case value = <-from:
	case <-time.After(harness.Patience(patience)):
		r.Fatalf("timed out waiting for %s", what)
	}
	return value
}

func (r *rig) environment(token string) []string {
	return slices.Concat(r.env, []string{
		"TERCET_URL=" + strings.Join(r.urls, ","), "TERCET_TOKEN=" + token, "CONTRACT_TOPIC=" + r.topic, "VERCEL_DEPLOYMENT_ID=dpl_decoy",
		"TERCET_CA=" + r.ca, "SSL_CERT_FILE=", "SSL_CERT_DIR=", "NODE_EXTRA_CA_CERTS=", // loading the system's CAs slows every start
	})
}

// logFile returns a file whose end is shown if the test fails.
func (r *rig) logFile(name string) string {
	file := filepath.Join(r.TempDir(), name)
	r.Cleanup(func() {
		if r.Failed() {
			r.Logf("the %s's output:\n%.6000s", name, launch.Tail(file, 30))
		}
	})
	return file
}

// settings are a worker's. By default it has one handler, and no test outlasts its lease or shutdown timeout.
type settings struct{ concurrency, leaseSeconds, shutdownSeconds int }

func (r *rig) startWorker(s settings, env ...string) *harness.Process {
	env = slices.Concat(r.environment(receiveToken), []string{
		"CONTRACT_GROUP=" + group,
		"CONTRACT_HANDLER_URL=" + r.handler.url,
		fmt.Sprint("CONTRACT_CONCURRENCY=", cmp.Or(s.concurrency, 1)),
		fmt.Sprint("CONTRACT_LEASE_SECONDS=", cmp.Or(s.leaseSeconds, 600)),
		fmt.Sprint("CONTRACT_SHUTDOWN_SECONDS=", cmp.Or(s.shutdownSeconds, 600)),
	}, env)
	return harness.StartProcess(r, r.logFile("worker"), r.dir, env, r.worker...)
}

// stop checks that a worker still runs, and that SIGTERM ends it without an error.
func (r *rig) stop(worker *harness.Process) {
	r.Helper()
	if !worker.Alive() {
		r.Fatal("the worker has ended by itself")
	}
	r.must(worker.Signal(syscall.SIGTERM))
	r.awaitCleanExit(worker)
}

func (r *rig) awaitCleanExit(worker *harness.Process) {
	r.Helper()
	if code, err := worker.WaitExit(patience); code != 0 || err != nil {
		r.Fatalf("after SIGTERM: exit code %d, %v", code, err)
	}
}

// payload is the body of the n-th message.
func payload(n int) string { return fmt.Sprintf(`{"n":%d,"text":%q}`, n, payloadText) }

const payloadText = "Łódź $(x) 🙂"

// startSender returns a function that sends the n-th message through one sender process.
func (r *rig) startSender(env ...string) func(n int) error {
	cmd := exec.Command(r.sender[0], r.sender[1:]...)
	cmd.Dir, cmd.Env = r.dir, slices.Concat(harness.Environment(), r.environment(publishToken), env)
	if r.plainSDK {
		cmd.Env = append(cmd.Env, "NODE_EXTRA_CA_CERTS="+r.ca)
	}
	in, err := cmd.StdinPipe()
	r.must(err)
	out, err := cmd.StdoutPipe()
	r.must(err)
	log, err := launch.OpenLog(r.logFile("sender"))
	r.must(err)
	defer log.Close()
	cmd.Stderr = log
	p, err := launch.Start(cmd, "")
	r.must(err)
	r.Cleanup(p.Kill)
	results := bufio.NewScanner(out)
	return func(n int) error {
		defer time.AfterFunc(harness.Patience(patience), p.Kill).Stop()
		io.WriteString(in, payload(n)+"\n")
		for results.Scan() {
			if line := results.Text(); line == "ok" {
				return nil
			} else if strings.HasPrefix(line, "error") {
				return fmt.Errorf("send %d: %s", n, line)
			}
		}
		return fmt.Errorf("send %d: the sender has ended or hangs", n)
	}
}

// sendOnce runs a sender for one message, and returns all its output. A sender may refuse its environment when it starts.
func (r *rig) sendOnce(env ...string) string {
	cmd := exec.CommandContext(r.Context(), r.sender[0], r.sender[1:]...)
	cmd.Dir, cmd.Env = r.dir, slices.Concat(harness.Environment(), r.environment(publishToken), env)
	cmd.Stdin = strings.NewReader(payload(0) + "\n")
	out, _ := cmd.CombinedOutput() // the output tells
	return string(out)
}

// publish stores the n-th message without the sender, and returns its ID.
func (r *rig) publish(n int) string {
	r.Helper()
	return r.publishMessage(api.Message{Body: []byte(payload(n))})
}

func (r *rig) publishMessage(m api.Message) string {
	r.Helper()
	m.ContentType = "application/json"
	id, _, err := r.admin.Send(r.Context(), r.topic, m, api.Default)
	r.must(err)
	return id
}

func (r *rig) setGroup(s api.Settings) {
	r.Helper()
	_, err := r.admin.CreateGroup(r.Context(), r.topic, group, wire.Start{}, s)
	r.must(err)
}

// awaitState waits until a message has one of the states in the group, which must be the topic's only one.
func (r *rig) awaitState(id string, states ...string) wire.GroupTimeline {
	r.Helper()
	var timeline wire.Timeline
	harness.Until(r, patience, "a message to be "+strings.Join(states, " or "), func() (err error) {
		timeline, err = r.admin.Timeline(r.Context(), r.topic, id, false)
		if g := timeline.Groups; err == nil && (len(g) != 1 || g[0].Group != group || !slices.Contains(states, g[0].State)) {
			err = fmt.Errorf("%+v", g)
		}
		return err
	})
	return timeline.Groups[0]
}

// awaitEmpty waits until the group has no unacknowledged message.
func (r *rig) awaitEmpty() (g wire.Group) {
	r.Helper()
	harness.Until(r, patience, "an empty group", func() (err error) {
		if g, err = r.admin.Group(r.Context(), r.topic, group); err == nil && g.Depth > 0 {
			err = fmt.Errorf("%+v", g)
		}
		return err
	})
	return g
}

// next returns the next call of the handler.
func (r *rig) next() *call {
	r.Helper()
	return await(r, "a call of the handler", r.handler.calls)
}

// expect returns the next call, which must be for this delivery of this message.
func (r *rig) expect(id string, count int) *call {
	r.Helper()
	c := r.next()
	if c.id != id || c.count != count {
		r.Fatalf("the handler got delivery %d of %q (%.100q), want delivery %d of %q", c.count, c.id, c.body, count, id)
	}
	return c
}

// complete lets a delivery succeed, and waits for its acknowledgement.
func (r *rig) complete(id string, count int) {
	r.Helper()
	r.expect(id, count).succeed()
	r.awaitState(id, "acknowledged")
}
