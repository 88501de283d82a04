package bridgecmd

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/cmd/tercet/internal/upstream"
	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/compat/gateway/bridge"
	"tercet.dev/tercet/internal/sys/freeport"
)

// Where progress goes to a file it is shown now and then, and at the end in any case: the last line is where it ended.
func TestBridgeProgressEnds(t *testing.T) {
	var shown bytes.Buffer
	v := newApp(nil, io.Discard, &shown, nil).newBridgeView(&bridgeOptions{stream: "orders"})
	for n := int64(1); n <= 3; n++ {
		v.tell(bridge.Progress{Copied: n, Total: 3, Lag: 3 - n, Following: n == 3, Position: "5-0"})
	}
	v.end()
	v.end()
	lines := strings.Split(strings.TrimSpace(shown.String()), "\n")
	if n := len(lines); n < 2 || n > 3 || !strings.HasPrefix(lines[0], "copying [########................] 1 of 3 entries, 2 behind") ||
		!strings.HasPrefix(lines[n-1], "following [########################] 3 of 3 entries, 0 behind") {
		t.Errorf("shown:\n%s", shown.String())
	}
}

// The metrics are served under the names that docs/from-elasticache.md has.
func TestBridgeMetrics(t *testing.T) {
	v := newApp(nil, io.Discard, io.Discard, nil).newBridgeView(&bridgeOptions{stream: "orders"})
	port, err := freeport.Choose(1)
	if err != nil {
		t.Fatal(err)
	}
	addr := fmt.Sprintf("127.0.0.1:%d", port)
	end, err := v.serve(t.Context(), addr)
	if err != nil {
		t.Fatal(err)
	}
	defer end()
	v.tell(bridge.Progress{Copied: 7, Total: 9, Lag: 2, Behind: 1500 * time.Millisecond, Rate: 3, Trimmed: 4, Position: "5-0"})
	r, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	docs, err := os.ReadFile("../../../../docs/from-elasticache.md")
	if err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{
		"tercet_bridge_copied_entries": "7", "tercet_bridge_lag_entries": "2", "tercet_bridge_lag_seconds": "1.5",
		"tercet_bridge_entries_per_second": "3", "tercet_bridge_trimmed_entries": "4",
	} {
		if want := name + `{stream="orders"} ` + value + "\n"; !strings.Contains(string(body), want) {
			t.Errorf("no %q in\n%s", want, body)
		}
		if !strings.Contains(string(docs), "`"+name+"`") {
			t.Errorf("the documentation does not have %s", name)
		}
	}
}

// What a comparison found is never more than was compared.
func TestBridgeComparisonText(t *testing.T) {
	for want, m := range map[string]migrated{
		"nothing to compare: no entry was copied yet\n": {Position: "0-0", Checksum: "00", Equal: true},
		"equal: 3 entries up to 5-0, checksum 0a\n":     {Position: "5-0", Source: 3, Copy: 3, Checksum: "0a", Equal: true},
		"different: source 3, copy 2 entries up to 5-0; 1 missing, 0 foreign, 0 different; the first at 4-0\n": {
			Position: "5-0", Source: 3, Copy: 2, Missing: 1, First: "4-0"},
		"equal: 2 entries up to 5-0, checksum 0a; the copy has 1 more that the source has deleted since\n": {
			Position: "5-0", Source: 2, Copy: 3, Deleted: 1, Checksum: "0a", Equal: true},
		"different: source 3, copy 3 entries up to 5-0; 0 missing, 0 foreign, 0 different; the source trimmed 2 before they were copied\n": {
			Position: "5-0", Source: 3, Copy: 3, Trimmed: 2, Checksum: "0a"},
	} {
		var got bytes.Buffer
		if err := m.text(&got); err != nil || got.String() != want {
			t.Errorf("printed %q, %v; want %q", got.String(), err, want)
		}
	}
}

// A migration goes on with what only the copy has, and without what nobody has, if it is told to. It never goes on without what the source has.
func TestBridgeObstacles(t *testing.T) {
	for _, c := range []struct {
		found           bridge.Comparison
		always, partial string // what is said without --partial, and with it
	}{
		{bridge.Comparison{Source: 3, Copy: 3, Deleted: 1}, "", ""},
		{bridge.Comparison{Foreign: 2}, "2 entries that the source lacks", ""},
		{bridge.Comparison{Trimmed: 2}, "trimmed 2 entries", ""},
		{bridge.Comparison{Foreign: 2, Missing: 1}, "differs from the source", "differs from the source"},
		{bridge.Comparison{Trimmed: 2, Different: 1}, "differs from the source", "differs from the source"},
	} {
		for partial, want := range map[bool]string{false: c.always, true: c.partial} {
			if err := obstacle(c.found, partial); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%+v, partial %v: %v, want %q", c.found, partial, err, want)
			}
		}
	}
}

// What is said about the upstream is for one side, passwords may come from files, and certificates are for whoever speaks TLS.
func TestBridgeSides(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("p@ss/word\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	iam := upstream.Options{Mode: "single", IAMCache: "orders", IAMUser: "app", IAMRegion: "eu-central-1"}
	describe := func(at gateway.Target) string {
		return fmt.Sprint(at, " ", at.Password, " ", at.Mode, " ", at.IAM != nil)
	}
	for _, c := range []struct {
		o        endpointOptions
		from, to string
	}{
		{endpointOptions{Options: iam, from: "rediss://cache:6379", to: "node:6379"}, "rediss://cache:6379  single true", "redis://node:6379  auto false"},
		{endpointOptions{Options: iam, from: "node:6379", to: "rediss://cache:6379"}, "redis://node:6379  auto false", "rediss://cache:6379  single true"},
		{endpointOptions{Options: iam, from: "rediss://node:6379", to: "rediss://cache:6379", upstreamSide: "to"}, "rediss://node:6379  auto false", "rediss://cache:6379  single true"},
		{endpointOptions{Mode: "auto", from: "rediss://app@cache:6379", to: "a:1,b:2", fromPassword: secret, toPassword: secret},
			"rediss://app@cache:6379 p@ss/word auto false", "redis://a:1,b:2 p@ss/word auto false"},
	} {
		if err := c.o.sides(t.Context()); err != nil {
			t.Errorf("from %s to %s: %v", c.o.from, c.o.to, err)
			continue
		}
		if from, to := describe(c.o.source), describe(c.o.receiving); from != c.from || to != c.to {
			t.Errorf("from %s to %s: %q and %q, want %q and %q", c.o.from, c.o.to, from, to, c.from, c.to)
		}
	}
	for want, args := range map[string][]string{
		"--upstream-side":                         {"--from", "a:1", "--upstream-side", "both"},
		"the address already contains a password": {"--from", "redis://:x@a:1", "--from-password-file", secret},
		"--to-password-file":                      {"--from", "a:1", "--to-password-file", secret + "s"},
		"--cert, --key":                           {"--from", "rediss://a:1", "--cert", secret, "--key", secret},
	} {
		code, _, stderr := invoke("", append([]string{"bridge", "--stream", "s"}, args...)...)
		if code != cli.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%q: exit %d, %q, want %q", args, code, stderr, want)
		}
	}
}

func TestBridgePasswordFile(t *testing.T) {
	addr, err := withPassword("rediss://app@db:6379", clitest.File(t, clitest.UTF16("sesame\r\n")))
	if addr != "rediss://app:sesame@db:6379" || err != nil {
		t.Errorf("%s, %v", addr, err)
	}
	if _, err := withPassword("db:6379", clitest.File(t, "")); err == nil {
		t.Error("an empty file is a password")
	}
}
