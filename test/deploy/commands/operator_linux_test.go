//go:build integration

package commands

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// An operator runs scripts in which $Q1 to $Q6 are hosts, and the directory hostN stands for the disk of host N.
type operator struct {
	*testing.T
	dir   string
	env   []string
	nodes map[int]*harness.Process
}

func newOperator(t *testing.T) *operator {
	o := &operator{T: t, dir: t.TempDir(), nodes: map[int]*harness.Process{}}
	if err := os.Symlink(harness.Binary(t), filepath.Join(o.dir, "tercet")); err != nil {
		t.Fatal(err)
	}
	o.env = []string{"HOME=" + o.dir, "PATH=" + o.dir + ":" + os.Getenv("PATH"), "AWS_EC2_METADATA_DISABLED=true"}
	// The ports are fixed, so each test has a network of its own.
	network := fmt.Sprintf("127.%d.%d", 1+rand.N(250), rand.N(250))
	for i := 1; i <= 6; i++ {
		o.env = append(o.env, fmt.Sprintf("Q%d=%s.%[1]d", i, network))
	}
	return o
}

func (o *operator) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(o.Context(), harness.Patience(time.Minute))
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-ec", script)
	cmd.Dir, cmd.Env, cmd.WaitDelay = o.dir, o.env, time.Second
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs a script that must succeed and print the texts.
func (o *operator) run(script string, texts ...string) string {
	o.Helper()
	return o.expect(true, script, texts)
}

func (o *operator) fails(script string, texts ...string) string {
	o.Helper()
	return o.expect(false, script, texts)
}

func (o *operator) expect(success bool, script string, texts []string) string {
	o.Helper()
	out, err := o.try(script)
	o.Logf("$ %s\n%s", script, out)
	if success != (err == nil) {
		o.Fatalf("want success: %t; got %v", success, err)
	}
	for _, text := range texts {
		if !strings.Contains(out, text) {
			o.Fatalf("want %q", text)
		}
	}
	return strings.TrimSpace(out)
}

func setup(host int, node string) string {
	return fmt.Sprintf("cat prod/%s.bundle | tercet setup --dir host%d", node, host)
}

var printedCommand = regexp.MustCompile(`(?m)^  .*`)

// setUp installs a bundle, starts the node as setup says, and saves the daily backup command as hostN.daily.
func (o *operator) setUp(host int, node string, texts ...string) {
	o.Helper()
	commands := printedCommand.FindAllString(o.run(setup(host, node), texts...), -1)
	if len(commands) != 2 {
		o.Fatalf("want two commands: %q", commands)
	}
	name := filepath.Join(o.dir, fmt.Sprint("host", host))
	if err := os.WriteFile(name+".daily", []byte(commands[1]), 0o600); err != nil {
		o.Fatal(err)
	}
	o.nodes[host] = harness.StartProcess(o, name+".log", o.dir, o.env, "sh", "-c", "exec "+commands[0])
}

// await repeats a script until it succeeds.
func (o *operator) await(script string) {
	o.Helper()
	harness.Until(o, 20*time.Second, script, func() error {
		if out, err := o.try(script); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// found runs the five commands.
func (o *operator) found(options string) {
	o.Helper()
	o.run(`tercet cluster init prod $Q1 $Q2 $Q3 --valkey --backup "$PWD/backups" ` + options)
	for i := 1; i <= 3; i++ {
		o.setUp(i, fmt.Sprint("n", i))
	}
	o.run("tercet cluster finish prod", "The cluster is ready")
}

// backUp takes a backup with a host's settings, although a recent one exists.
func (o *operator) backUp(host int) {
	o.Helper()
	o.run(fmt.Sprintf(`sed 's/$BACKUP_OPTIONS/${BACKUP_OPTIONS%%--skip-if-recent*}/' host%d.daily | sh`, host), "created backup")
}
