package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/wal"
)

// expectCommand runs tercet, which must exit with code and print text.
func expectCommand(t *testing.T, code int, text string, args ...string) {
	t.Helper()
	if out, errs, got := tercet(t, time.Minute, args...); got != code || !strings.Contains(out+errs, text) {
		t.Fatalf("tercet %v exits with %d, want %d and %q:\n%s%s", args, got, code, text, out, errs)
	}
}

// expectRefusal waits until a node exits with 4 and has logged text.
func expectRefusal(t *testing.T, n *harness.Node, text string) {
	t.Helper()
	if code, err := n.Process().WaitExit(20 * time.Second); err != nil || code != 4 || !strings.Contains(n.Process().Log(), text) {
		t.Fatalf("%s exits with %d, %v; want 4 and %q", n.ID, code, err, text)
	}
}

func TestRolledBackVoterCostsNoMessage(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	followers, l := c.Followers()
	a, b := followers[0], followers[1]
	expectCommand(t, 0, "", "cluster", "scrub", "--server", l.URL())
	a.Pause()
	if err := os.CopyFS(a.Data+".copy", os.DirFS(a.Data)); err != nil {
		t.Fatal(err)
	}
	a.Resume()
	b.Kill()
	client := l.NewClient()
	defer client.Close()
	for i := range 5 {
		untilTaken(t, client, "orders", [][]byte{fmt.Appendf(nil, "order-%d", i)}, nil)
	}
	a.Kill()
	l.Kill()
	if err := errors.Join(os.RemoveAll(a.Data), os.Rename(a.Data+".copy", a.Data)); err != nil {
		t.Fatal(err)
	}
	a.Start()
	b.Start()
	a.WaitReady()
	b.WaitReady()
	l.Start()
	expectRefusal(t, l, "has diverged")
	diverged := l.ID + " has diverged"
	expectCommand(t, 0, diverged, "cluster", "status", "--server", a.URL())
	expectCommand(t, 1, diverged, "doctor", "--server", a.URL())
	expectCommand(t, 4, diverged, "cluster", "scrub", "--server", a.URL())
	if text, err := b.Metrics(); !strings.Contains(text, "tercet_diverged_members 1") {
		t.Errorf("no alert: %v", err)
	}

	// The runbook.
	rescue := harness.New(t, harness.Options{}).Node(l.ID)
	if err := errors.Join(os.RemoveAll(rescue.Data), os.Rename(l.Data, rescue.Data)); err != nil {
		t.Fatal(err)
	}
	replace(t, c, l)
	expectCommand(t, 0, "", "cluster", "recover", "--data", rescue.Data, "--force", "--standalone")
	rescue.StartWith()
	rescue.WaitReady()
	expectCommand(t, 0, "", "receive", "orders", "--group", "billing", "--max", "0", "--server", rescue.URL(),
		"--exec", shell.Word(harness.Binary(t))+" send orders --server "+a.URL())
	got, answer := client.Receive(t.Context(), harness.Receive{Topic: "orders", Group: "billing", Max: 10, Visibility: time.Minute})
	for i := range 5 {
		if !slices.ContainsFunc(got, func(d harness.Delivery) bool { return string(d.Body) == fmt.Sprint("order-", i) }) {
			t.Errorf("order %d is not among %d messages: %v", i, len(got), answer)
		}
	}
	expectCommand(t, 0, "", "cluster", "scrub", "--server", a.URL())
}

func TestFirstNodeOnAnEmptyVolumeStops(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	first := harness.Start(t, harness.Options{}).Nodes[0]
	first.Kill()
	first.Wipe()
	first.StartWith()
	expectRefusal(t, first, "dials this node")
}

func TestDiagnosticsWorkAfterAStartWithoutQuorum(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	n := c.Nodes[0]
	client := n.NewClient()
	defer client.Close()
	for _, n := range c.Nodes {
		n.Kill()
	}
	n.Start()
	harness.Until(t, 20*time.Second, "the status", func() error { _, err := n.Cluster(); return err })
	expectCommand(t, 5, "no quorum", "cluster", "status", "--server", n.URL())
	expectCommand(t, 1, "no quorum", "doctor", "--server", n.URL())
	if text, err := n.Metrics(); !strings.Contains(text, "tercet_raft_has_quorum 0") {
		t.Errorf("metrics: %v\n%s", err, text)
	}
	if a := client.Do(t.Context(), "GET", "/v1/topics", nil, nil); a.Code != "no_leader" {
		t.Errorf("a request that needs the leader: %v", a)
	}
}

func TestDamagedTableOnEveryNodeStopsNone(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	first := c.Nodes[0]
	keys, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{first.Valkey}, ForceSingleClient: true, DisableCache: true})
	if err != nil {
		t.Fatal(err)
	}
	defer keys.Close()
	for i := range 9 {
		set := keys.B().Set().Key(fmt.Sprint("key", i)).Value(fmt.Sprint("value-", i, strings.Repeat("v", 5000)))
		if err := keys.Do(t.Context(), set.Build()).Error(); err != nil {
			t.Fatal(err)
		}
	}
	c.EqualHashes()
	expectCommand(t, 0, "", "cluster", "scrub", "--server", first.URL()) // makes a checkpoint
	for _, n := range c.Nodes {
		n.Pause()
		tables, _ := filepath.Glob(filepath.Join(n.Data, "engine", "gen-*", "*.sst"))
		for _, table := range tables {
			data, err := os.ReadFile(table)
			if err := errors.Join(err, os.WriteFile(table, []byte(strings.ReplaceAll(string(data), "value-4", "Value-4")), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		n.Resume()
	}
	expectCommand(t, 4, "no member can supply a snapshot", "cluster", "scrub", "--server", first.URL())
	c.WaitInSync(c.Zones()...)
}

func TestDamagedPaddingInAllLogsStopsNothing(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	for _, n := range c.Nodes {
		n.Kill()
	}
	for _, n := range c.Nodes {
		flipInLog(t, n, func(entries []wal.Record) (wal.Record, int64) { return entries[0], entries[0].Batch + 4095 })
		n.Start()
	}
	c.WaitInSync(c.Zones()...)
}

func TestRollingUpgradeRaisesNoDivergence(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{Binary: harness.BinaryOfRelease(t, "0.9.0")})
	client := c.Nodes[0].NewClient()
	defer client.Close()
	for _, n := range c.Nodes {
		untilTaken(t, client, "orders", [][]byte{[]byte(n.ID)}, nil)
		n.Stop()
		n.Binary = harness.Binary(t)
		n.Start()
		c.WaitInSync(c.Zones()...)
		expectCommand(t, 0, "", "cluster", "scrub", "--server", n.URL())
	}
	for _, n := range c.Nodes {
		if log := n.Process().Log(); strings.Contains(log, "differs from another") || strings.Contains(log, "has not compared") {
			t.Errorf("%s did not find the replicas equal", n.ID)
		}
	}
}
