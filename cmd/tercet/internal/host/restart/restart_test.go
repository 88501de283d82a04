package restart

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
	"tercet.dev/tercet/cmd/tercet/internal/readiness"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/memberfile"
	"tercet.dev/tercet/server"
)

// A service has its first status until it is restarted, and then one further status for each call.
type service struct {
	statuses  []systemd.Status
	log       []string
	restarted bool
}

func (s *service) Status(context.Context) (systemd.Status, error) {
	if s.restarted && len(s.statuses) > 1 {
		s.statuses = s.statuses[1:]
	}
	return s.statuses[0], nil
}

func (s *service) Restart(context.Context) error {
	s.restarted = true
	return nil
}

func (s *service) Log(context.Context, string, int) ([]string, error) { return s.log, nil }

var (
	old     = systemd.Status{Invocation: "old", Active: true}
	down    = systemd.Status{Invocation: "old", Exited: true}
	started = systemd.Status{Invocation: "new", Active: true}
)

// slowDisk is the answer of a member that also has the header for it.
const slowDisk = "a sync takes 300 ms"

// member returns a node that listens on all interfaces, and gives one answer to /readyz?insync. n2 has no TLS.
func member(t *testing.T, id, zone, answer string) memberfile.Node {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if answer == slowDisk {
			w.Header().Set(server.HeaderNotInSync, server.NotInSyncSlowDisk)
		}
		if answer != "ok" || r.RequestURI != "/readyz?insync" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprintln(w, answer)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	if strings.HasPrefix(id, "n2") {
		server.Start()
	} else {
		server.StartTLS()
	}
	t.Cleanup(server.Close)
	addr := strings.Replace(server.Listener.Addr().String(), "127.0.0.1", "0.0.0.0", 1)
	return memberfile.Node{ID: id, Zone: zone, HTTP: addr, Peer: "127.0.0.1:7400"}
}

func newNode(t *testing.T, s *service, members ...memberfile.Node) *Node {
	n := &Node{Service: s, Data: t.TempDir(), Client: readiness.NewClient(nil), Note: t.Logf}
	list, _ := json.Marshal(map[string]any{"cards": members})
	for name, text := range map[string]string{
		memberfile.IdentityName: `{"name": "n1", "incarnation": "a"}`, memberfile.MembersName: string(list),
	} {
		if err := os.WriteFile(filepath.Join(n.Data, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return n
}

func TestOthersMustBeInSync(t *testing.T) {
	self, n2, n3 := member(t, "n1.a", "a", "ok"), member(t, "n2.a", "b", "ok"), member(t, "n3.a", "c", "ok")
	behind := member(t, "n3.b", "c", "this node is not in sync")
	// On its own host it listens on the loopback address that this node has here.
	remote := memberfile.Node{ID: "n3.a", Zone: "c", HTTP: httpAddr(self), Peer: "q3.invalid:7400"}
	starting := systemd.Status{Invocation: "old"}
	for name, c := range map[string]struct {
		before  systemd.Status
		force   bool
		others  []memberfile.Node
		refusal string
	}{
		"all in sync":            {old, false, []memberfile.Node{n2, n3}, ""},
		"a cluster of one":       {old, false, nil, ""},
		"a replaced predecessor": {old, false, []memberfile.Node{n2, n3, behind, member(t, "n1.b", "a", "gone")}, ""},
		"one is behind":          {old, false, []memberfile.Node{n2, behind}, "n3 at 127.0.0.1:"},
		"one is removed":         {old, false, []memberfile.Node{n2}, "two zones"},
		"loopback elsewhere":     {old, false, []memberfile.Node{n2, remote}, "its HTTP address is loopback"},
		"this node is starting":  {starting, false, []memberfile.Node{n2, behind}, "n3 at 127.0.0.1:"},
		"forced":                 {old, true, []memberfile.Node{n2, behind}, ""},
		"this node is down":      {down, false, []memberfile.Node{n2, behind}, ""},
	} {
		s := &service{statuses: []systemd.Status{c.before, started}}
		got, err := newNode(t, s, append(c.others, self)...).Restart(t.Context(), Options{Force: c.force, Wait: time.Minute})
		if c.refusal == "" && (err != nil || got != "n1" || !s.restarted) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
		if c.refusal != "" && (s.restarted || cli.ExitCode(err) != cli.ExitPrecondition || !strings.Contains(err.Error(), c.refusal)) {
			t.Errorf("%s: restarted: %t; %v", name, s.restarted, err)
		}
	}
}

// The old process passes the probe until it stops, and so would another process that has the port.
func TestOnlyTheNewProcessCounts(t *testing.T) {
	stacks := slices.Repeat([]string{"goroutine 7 [select]:"}, 100)
	for _, last := range []systemd.Status{{Invocation: "new", Exited: true}, {Invocation: "newer", Active: true}} {
		s := &service{
			statuses: []systemd.Status{old, old, {Invocation: "new"}, last},
			log:      slices.Concat([]string{"starting", "panic: the cause"}, stacks),
		}
		_, err := newNode(t, s, member(t, "n1.a", "a", "ok")).Restart(t.Context(), Options{Wait: time.Minute})
		if err == nil || !strings.Contains(err.Error(), "has exited after its restart:\n  panic: the cause") || !strings.Contains(err.Error(), "To go back") {
			t.Errorf("%+v: %v", last, err)
		}
	}
}

func TestNoProgressEndsTheWait(t *testing.T) {
	for want, after := range map[string]systemd.Status{
		"the old process has not stopped": old, "the node is starting": {Invocation: "new"}, "there is no leader": started,
	} {
		s := &service{statuses: []systemd.Status{old, after}, log: []string{"the last line"}}
		_, err := newNode(t, s, member(t, "n1.a", "a", "there is no leader")).Restart(t.Context(), Options{})
		if cli.ExitCode(err) != cli.ExitUnavailable || !strings.Contains(err.Error(), want+"\n  the last line\nhint: ") {
			t.Errorf("want %q, got %v", want, err)
		}
	}
}

func TestSlowDiskEndsTheWaitAndNamesTheVolume(t *testing.T) {
	t.Parallel()
	for _, wait := range []time.Duration{0, time.Hour} {
		n := newNode(t, &service{statuses: []systemd.Status{old, started}}, member(t, "n1.a", "a", slowDisk))
		_, err := n.Restart(t.Context(), Options{Wait: wait})
		if text := fmt.Sprint(err); !strings.Contains(text, slowDisk+"\nhint: check the volume of "+n.Data) || strings.Contains(text, "go back") {
			t.Fatalf("with --wait %s: %v", wait, err)
		}
	}
}

func TestWhatCountsAsProgress(t *testing.T) {
	seen := make(steps)
	for _, c := range []struct {
		state string
		want  bool
	}{
		{"no leader for 1.5s", true},
		{"no leader for 2s", false},
		{"it is catching up: 1.2 of 4.0 GiB copied", true},
		{"it is catching up: 1.3 of 4.0 GiB copied", true},
		{"it is catching up: 5 of 80 MiB of the log replayed", true},
		{"it is catching up: 5 of 95 MiB of the log replayed", false},
		{"it is catching up: 1.2 of 4.1 GiB copied", false},
	} {
		if got := seen.advance(c.state); got != c.want {
			t.Errorf("%s: %t", c.state, got)
		}
	}
}

func TestAStartThatReadsMakesProgress(t *testing.T) {
	s := &service{statuses: []systemd.Status{
		old, {Invocation: "new"}, {Invocation: "new", ReadBytes: 1 << 20}, {Invocation: "new", ReadBytes: 2 << 20}, started,
	}}
	if _, err := newNode(t, s, member(t, "n1.a", "a", "ok")).Restart(t.Context(), Options{}); err != nil {
		t.Error(err)
	}
}

func TestProgressInTheTextOfACatchUp(t *testing.T) {
	for _, c := range []raft.CatchUp{{Step: "copy"}, {Step: "verify"}, {Step: "replay"}} {
		for _, total := range []int64{400 << 20, 4 << 30, 40 << 30} {
			seen := make(steps)
			advance := func(done, total int64) bool {
				c.Done, c.Total = done, total
				return seen.advance("this node is not in sync; it is catching up: " + c.String())
			}
			advance(total/4, total)
			if advance(total/4, 2*total) {
				t.Errorf("a larger total is progress: %s", c)
			}
			if !advance(total/2, 2*total) {
				t.Errorf("no progress: %s", c)
			}
		}
	}
}
