package servercmd

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/nodecert"
)

// parseServer reads a `tercet server` command line as the command does.
func parseServer(t *testing.T, args ...string) (raft.Config, error) {
	t.Helper()
	var o serverOptions
	flags := pflag.NewFlagSet("server", pflag.ContinueOnError)
	o.register(flags)
	if err := flags.Parse(args); err != nil {
		t.Fatal(err)
	}
	return o.Raft()
}

func TestServerConfig(t *testing.T) {
	cfg, err := parseServer(t, "--node-id", "n2", "--zone", "b", "--data", "/d", "--http", ":7302", "--peer", ":7402",
		"--peers", "n1=127.0.0.1:7401,n2=127.0.0.1:7402,n3=127.0.0.1:7403", "--durability", "all", "--zone-timeout", "3s",
		"--disk-reserve", "1GiB", "--wal-segment-size", "16MiB", "--memory", "256MiB", "--virtual-clock")
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Name != "n2" || cfg.Zone != "b" || cfg.Dir != "/d" || cfg.HTTPAddr != "127.0.0.1:7302" || cfg.PeerAddr != "127.0.0.1:7402" ||
		len(cfg.Peers) != 3 || cfg.Durability != raft.All || cfg.ZoneTimeout != 3*time.Second || cfg.DiskReserve != 1<<30 ||
		cfg.WALSegmentSize != 16<<20 || cfg.MemoryBudget != 256<<20 || !cfg.VirtualClock {
		t.Errorf("%+v", cfg)
	}
	cfg, err = parseServer(t, "--node-id", "n1", "--data", "/d")
	if err != nil || cfg.Zone != "n1" || cfg.Peers != nil || cfg.PeerAddr != "127.0.0.1:7400" || cfg.HTTPAddr != "127.0.0.1:7300" {
		t.Errorf("defaults: %+v, %v", cfg, err)
	}
	// A node that joins does not found: --peers may stay in a script.
	cfg, err = parseServer(t, "--node-id", "n4", "--data", "/d", "--peers", "n1=127.0.0.1:7400,n2=127.0.0.1:2", "--join", "127.0.0.1:2")
	if err != nil || cfg.Peers != nil || len(cfg.Join) != 1 {
		t.Errorf("join: %+v, %v", cfg, err)
	}
	// Nor does it when it starts again without --join.
	member := t.TempDir()
	if err := os.WriteFile(filepath.Join(member, "node.json"), []byte(`{"format":1,"name":"n4","incarnation":"50a7cf38576936a6","cluster":"4a61"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, err = parseServer(t, "--node-id", "n4", "--data", member, "--peers", "n1=127.0.0.1:7400,n2=127.0.0.1:2")
	if err != nil || cfg.Peers != nil {
		t.Errorf("a member that did not found: %+v, %v", cfg, err)
	}
	// The Valkey port asks for passwords by itself, whoever can reach it.
	if _, err = parseServer(t, "--node-id", "n1", "--data", "/d", "--valkey", "0.0.0.0:6379"); err != nil {
		t.Errorf("a Valkey port that others can reach: %v", err)
	}
	if _, err = parseServer(t, "--node-id", "n1", "--data", "/d", "--http", "0.0.0.0:7300", "--tls-cert", "c", "--tls-key", "k", "--tls-client-ca", "ca", "--tls-client-optional"); err == nil {
		t.Error("certificates that may be left out count as authentication")
	}
}

// TestServerConfigErrors: each mistake is named with its flag, and all of them at once.
func TestServerConfigErrors(t *testing.T) {
	good := []string{"--node-id", "n1", "--data", "/d"}
	for _, c := range []struct {
		args []string
		want []string
	}{
		{nil, []string{"--node-id is required", "--data is required"}},
		{[]string{"--node-id", "a/b", "--data", "/d"}, []string{`--node-id "a/b"`}},
		{append(good, "--zone", "z z"), []string{`--zone "z z"`}},
		{append(good, "--http", "0.0.0.0:7300"), []string{"--http", "--insecure"}},
		{append(good, "--http", "example.com:7300"), []string{"--http", "--insecure"}},
		{append(good, "--peer", "10.1.2.3:7400"), []string{"--peer", "--peer-token", "--insecure"}},
		{append(good, "--valkey", "10.1.2.3"), []string{"--valkey", "HOST:PORT"}},
		{append(good, "--tls-client-optional"), []string{"--tls-client-optional needs --tls-client-ca"}},
		{append(good, "--http", "http://127.0.0.1:7300"), []string{"--http", "without a scheme"}},
		{append(good, "--http", "7300"), []string{"--http", "HOST:PORT"}},
		{append(good, "--http", ":7300", "--peer", ":7300"), []string{"--http and --peer are both"}},
		{append(good, "--insecure", "--peer", "0.0.0.0:7400"), []string{"--peer 0.0.0.0:7400", "others can dial"}},
		{append(good, "--peers", "n2=127.0.0.1:1"), []string{`--peers names no node "n1"`}},
		{append(good, "--peers", "n1"), []string{"--peers", "NAME=HOST:PORT"}},
		{append(good, "--peers", "n1=127.0.0.1:1,n1=127.0.0.1:2"), []string{"--peers", "twice"}},
		{append(good, "--peers", "n1=127.0.0.1:1,n2=127.0.0.1:1"), []string{"--peers", "twice"}},
		{append(good, "--durability", "some"), []string{"--durability"}},
		{append(good, "--zone-timeout", "1ms"), []string{"--zone-timeout"}},
		{append(good, "--wal-segment-size", "8389000"), []string{"--wal-segment-size"}},
		{append(good, "--wal-segment-size", "4MiB"), []string{"--wal-segment-size", "8 MiB"}},
	} {
		_, err := parseServer(t, c.args...)
		if err == nil {
			t.Errorf("%q was accepted", c.args)
			continue
		}
		for _, want := range c.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%q: %v, want %q", c.args, err, want)
			}
		}
	}
	code, _, stderr := invoke("", "server", "--log-level", "loud")
	if code != cli.ExitUsage || !strings.Contains(stderr, "--node-id") || !strings.Contains(stderr, "--log-level") {
		t.Errorf("exit %d: %s", code, stderr)
	}
}

// TestPeerTokenFileGone: a token's file may be deleted once the node has its certificate, and not before.
func TestPeerTokenFileGone(t *testing.T) {
	dir := t.TempDir()
	getenv := func(name string) (string, bool) {
		return filepath.Join(dir, "deleted"), name == "TERCET_PEER_TOKEN_FILE"
	}
	read := func() error {
		var o serverOptions
		flags := pflag.NewFlagSet("server", pflag.ContinueOnError)
		o.register(flags)
		if err := flags.Parse([]string{"--data", dir, "--node-id", "n1"}); err != nil {
			t.Fatal(err)
		}
		return cli.Overlay(flags, func(*pflag.Flag) bool { return true }, getenv, "")
	}
	if err := read(); cli.ExitCode(err) != cli.ExitPrecondition || !strings.Contains(err.Error(), "`tercet cluster replace n1 --server URL`") {
		t.Errorf("a node with neither data nor its token: %v", err)
	}
	if _, err := nodecert.Open(t.Context(), nodecert.Options{Dir: dir, Name: "n1", Token: nodecert.NewFounding(time.Now())}); err != nil {
		t.Fatal(err)
	}
	if err := read(); err != nil {
		t.Error(err)
	}
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "deleted"), nil, 0o600), read()); err != nil {
		t.Errorf("with an emptied file: %v", err)
	}
}

// TestExampleConfig: the commented configuration file names every setting, and is accepted.
func TestExampleConfig(t *testing.T) {
	const path = "../../../../examples/node.yaml"
	var o serverOptions
	flags := pflag.NewFlagSet("server", pflag.ContinueOnError)
	o.register(flags)
	none := func(string) (string, bool) { return "", false }
	if err := cli.Overlay(flags, func(*pflag.Flag) bool { return true }, none, path); err != nil {
		t.Fatal(err)
	}
	o.Security.File = path
	o.PeerToken = nodecert.NewFounding(time.Now()) // which the first start is given
	if _, err := o.Raft(); err != nil {
		t.Error(err)
	}
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "config" {
			return
		}
		if !regexp.MustCompile(`(?m)^(# )?` + f.Name + `: `).Match(content) {
			t.Errorf("%s is missing", f.Name)
		}
		// What stands there and has a default is that, but for the addresses of the three machines.
		example := slices.Contains([]string{"", "0", "[]", "false"}, f.DefValue) || f.Name == "http" || f.Name == "peer"
		stands := regexp.MustCompile(`(?m)^` + f.Name + `: `).Match(content)
		if stands && !example && f.Value.String() != f.DefValue {
			t.Errorf("%s is %s, and %s without the file", f.Name, f.Value, f.DefValue)
		}
	})
}

func TestReportedFlagsHaveNoSecrets(t *testing.T) {
	flags := newApp(nil, nil, nil, nil).serverCommand(new(serverOptions)).Flags()
	err := flags.Parse([]string{"--zone=a", "--peer-token=hunter2", "--upstream=rediss://u:hunter2@cache:6379", "--neighbour=cle1=https://h?key=hunter2"})
	values := withoutSecrets(flags)
	if err != nil || values["zone"] != "a" {
		t.Fatal(values, err)
	}
	for name, value := range values {
		if strings.Contains(value, "hunter2") {
			t.Errorf("--%s is reported as %s", name, value)
		}
	}
}
