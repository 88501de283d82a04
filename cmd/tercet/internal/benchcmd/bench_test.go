package benchcmd

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

func TestBenchUsage(t *testing.T) {
	for want, line := range map[string]string{
		"--via":                         "bench publish --via carrier-pigeon",
		"--format":                      "bench publish --format xml",
		"--durability":                  "bench publish --durability most",
		"leave out --server":            "bench publish --server http://127.0.0.1:1 --kill leader",
		"leave out --via leader":        "bench publish --via leader --kill leader",
		"leave out --via resp":          "bench publish --via resp --kill leader",
		"want http://HOST:PORT":         "bench publish --server ftp://127.0.0.1:7301",
		"--faults needs a cluster":      "bench durability --server redis://127.0.0.1:1 --faults kill",
		"--dir needs a cluster":         "bench summary --server http://127.0.0.1:1 --dir .",
		"--ca needs --server":           "bench summary --ca ca.pem",
		"--beside needs an address":     "bench summary --beside=",
		"--context is empty":            "bench summary --context=",
		"mix http and https":            "bench summary --server http://127.0.0.1:1,https://127.0.0.1:1",
		"--beside: scheme":              "bench summary --beside http://127.0.0.1:1",
		"no such directory":             "bench summary --html missing/bench.html",
		"--via resp needs":              "bench publish --via resp --server http://127.0.0.1:1",
		"want leader, follower":         "bench publish --kill everybody",
		"want leader, term-leader":      "bench push --kill follower",
		"one publisher or consumer":     "bench publish --publishers 0",
		"a batch must have 1 to 100":    "bench publish --batch 101",
		"the size must be":              "bench publish --size 2MiB",
		"stamped messages need":         "bench publish --kill leader --size 5",
		"want kill, pause, power":       "bench durability --faults earthquake",
		"--html missing/d.html":         "bench durability --html missing/d.html",
		"--master-name needs":           "bench durability --master-name m",
		"no faults":                     "bench durability --faults=",
		"a fixed rate cannot":           "bench publish --window 4 --rate 100",
		"--end-to-end needs":            "bench publish --end-to-end",
		"--mixed-sizes":                 "bench publish --mixed-sizes 1KiB,big",
		"is not a size such as":         "bench disk --size big",
		"want 1 byte to 64 MiB":         "bench disk --size 1GiB",
		"the retention must be 1m0s to": "bench push --retention 1s",
	} {
		code, out, stderr := invoke("", strings.Fields(line)...)
		if code != cli.ExitUsage || out != "" || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, stdout %q, stderr %q, want %q in it", line, code, out, stderr, want)
		}
	}
}

// TestBenchIgnoresTheEnvironment: what says to everyday commands where the cluster is must not aim a load test at it.
func TestBenchIgnoresTheEnvironment(t *testing.T) {
	var out, stderr bytes.Buffer
	a := cli.New(strings.NewReader(""), &out, &stderr, nil)
	a.Getenv = func(name string) (string, bool) {
		if name == "TERCET_SERVER" {
			return "http://production:7300", true
		}
		return "", false
	}
	// With --server set the complaint would be that there is nothing to kill.
	code := a.Run(a.Root(Command(a)), []string{"bench", "publish", "--kill", "leader", "--publishers", "0"})
	if code != cli.ExitUsage || !strings.Contains(stderr.String(), "one publisher or consumer") {
		t.Errorf("exit %d, stderr %q", code, stderr.String())
	}
	for _, command := range []string{"summary", "durability"} {
		stderr.Reset()
		code := a.Run(a.Root(Command(a)), []string{"bench", command, "--bytes", "1MiB"})
		if code != cli.ExitUsage || !strings.Contains(stderr.String(), "--bytes needs --server") {
			t.Errorf("%s: exit %d, stderr %q", command, code, stderr.String())
		}
	}
}

func TestBenchDisk(t *testing.T) {
	dir := t.TempDir()
	args := []string{"bench", "disk", "--dir", dir, "--size", "4KiB,5000", "--duration", "1ms"}
	code, out, stderr := invoke("", append(args, "-o", "json")...)
	if code != cli.ExitOK {
		t.Fatalf("exit %d, stderr %q", code, stderr)
	}
	var report struct{ Probes []bench.ProbeResult }
	if err := json.Unmarshal([]byte(out), &report); err != nil {
		t.Fatal(err)
	}
	modes := 1
	if bench.DirectWorks(dir) {
		modes = 2
	}
	// Two sizes, prefilled and growing, one stream and three.
	if len(report.Probes) != 8*modes {
		t.Errorf("%d probes", len(report.Probes))
	}
	sizes := map[int64]int{}
	for _, p := range report.Probes {
		sizes[p.Size]++
		if p.Sync.Count == 0 || p.Sync.P50 <= 0 {
			t.Errorf("%s: %+v", p, p.Sync)
		}
	}
	if sizes[4096] != 4*modes || sizes[8192] != 4*modes {
		t.Errorf("sizes %v", sizes)
	}
	code, out, stderr = invoke("", args...)
	table, rest, _ := strings.Cut(out, "\n\n")
	if lines := strings.Count(strings.TrimSpace(table), "\n"); code != cli.ExitOK || lines != 8*modes {
		t.Errorf("exit %d, %d lines, stderr %q", code, lines, stderr)
	}
	if disks := bench.ThisMachine(dir).Disks; len(disks) > 0 && !strings.HasPrefix(rest, disks[0].Name) {
		t.Errorf("about the disk %s: %q", disks[0].Name, rest)
	}
	if left, _ := os.ReadDir(dir); len(left) != 0 {
		t.Errorf("it left %v", left)
	}
}
