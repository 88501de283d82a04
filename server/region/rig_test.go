package region_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/daemon"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// site is a region of one node in this process.
type site struct {
	t    testing.TB
	cfg  daemon.Config
	node *daemon.Node
	// admin is the token of the test's own administrative requests.
	admin  string
	client *http.Client
}

func newSite(t testing.TB, region string) *site {
	s := &site{t: t, cfg: daemon.Defaults(), client: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}}
	c := &s.cfg
	c.NodeID, c.Region, c.Data, c.HTTP, c.Peer = "n1", region, t.TempDir(), harness.FreeAddr(t), harness.FreeAddr(t)
	c.Memory, c.WALSegmentSize, c.DiskReserve, c.VirtualClock = 64<<20, 8<<20, 1<<20, true
	c.Logger = hclog.New(&hclog.LoggerOptions{Name: region, Output: t.Output(), Level: hclog.Warn})
	t.Cleanup(s.stop)
	return s
}

// pair starts iad1 and its neighbour cle1, and waits until cle1 has the policy of iad1.
func pair(t testing.TB, configure func(home, away *site)) (home, away *site) {
	home, away = newSite(t, "iad1"), newSite(t, "cle1")
	home.cfg.Failover.URLs, away.cfg.Failover.URLs = []string{"cle1=" + away.url()}, []string{"iad1=" + home.url()}
	if configure != nil {
		configure(home, away)
	}
	startAll(home, away)
	away.awaitState(wire.NeighbourUp)
	return home, away
}

func (s *site) url() string {
	if s.cfg.Security.Files.Cert != "" {
		return "https://" + s.cfg.HTTP
	}
	return "http://" + s.cfg.HTTP
}

func (s *site) start() { startAll(s) }

// startAll starts sites concurrently, since each waits for an election.
func startAll(sites ...*site) {
	var starts errgroup.Group
	for _, s := range sites {
		starts.Go(func() (err error) {
			s.node, err = daemon.Start(s.t.Context(), s.cfg)
			return err
		})
	}
	if err := starts.Wait(); err != nil {
		sites[0].t.Fatal(err)
	}
	for _, s := range sites {
		harness.Until(s.t, time.Minute, "the node to be ready", s.node.Ready)
	}
}

func (s *site) stop() {
	if s.node != nil {
		s.node.Close()
		s.node = nil
	}
}

func secretOf(token string) string { return token + "-0123456789abcdefghij" }

func file(t testing.TB, text string) string {
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// setTokens configures an admin token and others, given as NAME=SCOPE.
func (s *site) setTokens(tokens ...string) {
	s.admin = "root-" + s.cfg.Region
	text := "auth:\n  tokens:\n"
	for _, token := range append(tokens, s.admin+"=admin,receive") {
		name, scope, _ := strings.Cut(token, "=")
		hash, _ := auth.HashSecret(secretOf(name))
		text += fmt.Sprintf("  - {name: %s, sha256: %q, scopes: [%q]}\n", name, hash, scope)
	}
	s.cfg.Security.File = file(s.t, text)
}

type response struct {
	t      testing.TB
	status int
	header http.Header
	body   []byte
}

// do makes a request with headers given as names and values.
func (s *site) do(token, method, path string, body io.Reader, headers ...string) response {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.url()+path, body)
	if err != nil {
		s.t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Add(headers[i], headers[i+1])
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+secretOf(token))
	}
	res, err := s.client.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return response{s.t, res.StatusCode, res.Header, data}
}

// send publishes to a topic of iad1.
func (s *site) send(token, topic, body string, headers ...string) response {
	s.t.Helper()
	return s.do(token, "POST", "/regions/iad1/api/v3/topic/"+topic, strings.NewReader(body), headers...)
}

// batch publishes messages, given as heads and bodies, to a topic of iad1.
func (s *site) batch(topic string, messages ...string) response {
	s.t.Helper()
	var body []byte
	for i := 0; i < len(messages); i += 2 {
		body = wire.AppendFrame(body, []byte(messages[i]), []byte(messages[i+1]))
	}
	return s.send("", topic+"/batch", string(body), "Content-Type", wire.MediaBatch)
}

// manage makes an administrative request that has to succeed.
func (s *site) manage(method, path, body string) response {
	s.t.Helper()
	r := s.do(s.admin, method, path, strings.NewReader(body), "Content-Type", wire.MediaJSON)
	if r.status/100 != 2 {
		s.t.Fatalf("%s %s: %d %s", method, path, r.status, r.body)
	}
	return r
}

// want checks the status, and that the body contains the text.
func (r response) want(status int, text string) response {
	r.t.Helper()
	if r.status != status || !bytes.Contains(r.body, []byte(text)) {
		r.t.Fatalf("got %d %.2000s, want %d with %s", r.status, r.body, status, text)
	}
	return r
}

func decode[T any](r response) (v T) {
	r.t.Helper()
	if err := json.Unmarshal(r.body, &v); err != nil {
		r.t.Fatalf("%s: %v", r.body, err)
	}
	return v
}

// await waits for a state of the site's only neighbour.
func (s *site) await(what string, ok func(wire.Neighbour) bool) {
	s.t.Helper()
	harness.Until(s.t, time.Minute, what, func() error {
		if n := decode[wire.Regions](s.manage("GET", "/v1/regions", "")).Neighbours[0]; !ok(n) {
			return fmt.Errorf("%+v", n)
		}
		return nil
	})
}

// awaitState waits until the site has its neighbour's policy and sees it in the state.
func (s *site) awaitState(state string) {
	s.t.Helper()
	s.await("the state "+state, func(n wire.Neighbour) bool { return n.State == state && n.Residency != "" })
}

func (s *site) awaitRelocation(parked int64) {
	s.t.Helper()
	s.await("relocation", func(n wire.Neighbour) bool { return n.Deferred == 0 && n.Parked == parked })
}

type message struct {
	ContentType          string
	Headers              map[string]string
	Timestamp, ExpiresAt time.Time
	Body                 []byte
}

// receive leases all deliverable messages of a topic.
func (s *site) receive(topic, group string, headers ...string) (all []message) {
	s.t.Helper()
	for {
		r := s.do(s.admin, "POST", "/api/v3/topic/"+topic+"/consumer/"+group, nil,
			append(headers, "Accept", wire.MediaNDJSON, wire.HeaderMaxMessages, "10", wire.HeaderVisibility, "3600")...)
		if r.status == http.StatusNoContent {
			return all
		}
		for line := range bytes.Lines(r.want(200, "").body) {
			all = append(all, decode[message](response{t: s.t, body: line}))
		}
	}
}

// wantBodies checks the deliverable messages of a topic and their order.
func (s *site) wantBodies(topic, want string) {
	s.t.Helper()
	var got []string
	for _, m := range s.receive(topic, "check") {
		got = append(got, string(m.Body))
	}
	if strings.Join(got, " ") != want {
		s.t.Errorf("%s of %s holds %q, want %q", topic, s.cfg.Region, got, want)
	}
}
