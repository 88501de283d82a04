//go:build integration

package frameworks

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/test/harness"
)

var cutoverJobs = flag.Int("cutover-jobs", 300_000, "waiting jobs in BenchmarkCutover")

const caughtUp = "The copy has caught up."

// A cutover moves a running BullMQ application from Valkey to a cluster, as docs/from-elasticache.md describes.
type cutover struct {
	tb      testing.TB
	cluster *harness.Cluster
	// command is `tercet valkey copy --follow`, with TLS and the manual's permissions at the source.
	command []string
	// used is a follower, and the first address of the destination.
	used *harness.Node
	// app is the application, and logs have the ledger.
	app  *harness.Process
	logs []string
	// rate is the most jobs that the application adds in a second.
	rate int
}

func startCutover(tb testing.TB, jobs, rate int) *cutover {
	harness.InstallPackages(tb, "bullmq")
	ca, cert, key := redistest.Certificates(tb)
	port, secret := strconv.Itoa(redistest.FreePort(tb)), filepath.Join(tb.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("secret\n"), 0o600); err != nil {
		tb.Fatal(err)
	}
	valkey := redistest.StartProgram(tb, "valkey-server", "--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no",
		"--user", "copy", "on", ">secret", "~*", "+@read", "+@connection", "+info", "+function|list").Addr()
	c := &cutover{tb: tb, rate: rate, cluster: harness.Start(tb, harness.Options{})}
	followers, leader := c.cluster.Followers()
	c.used = followers[0]
	c.command = []string{harness.Binary(tb), "valkey", "copy", "--follow", "--replace", "--delete", "--from", "rediss://copy@localhost:" + port,
		"--from-password-file", secret, "--upstream-ca", ca, "--to", c.used.Valkey + "," + followers[1].Valkey + "," + leader.Valkey}
	c.exits(c.start(valkey, "fill", strconv.Itoa(jobs)), 0)
	c.run(valkey)
	return c
}

func (c *cutover) start(address string, args ...string) *harness.Process {
	log := filepath.Join(c.tb.TempDir(), "log")
	c.logs = append(c.logs, log)
	return harness.StartProcess(c.tb, log, "", nil, append([]string{"node", "bullmq/cutover.js", url(address, 0)}, args...)...)
}

// run starts the application, and waits until it has added and completed a job.
func (c *cutover) run(address string) {
	c.app = c.start(address, "run", strconv.Itoa(c.rate))
	c.awaitOutput(c.app, "added ", 1)
	c.awaitOutput(c.app, "ran ", 1)
}

func (c *cutover) follow() *harness.Process {
	return harness.StartProcess(c.tb, filepath.Join(c.tb.TempDir(), "log"), "", nil, c.command...)
}

func (c *cutover) awaitOutput(p *harness.Process, text string, times int) {
	c.tb.Helper()
	harness.Until(c.tb, 10*time.Minute, text, func() error {
		alive := p.Alive()
		if n := strings.Count(p.Log(), text); n >= times {
			return nil
		} else if alive {
			return fmt.Errorf("printed %d times of %d", n, times)
		}
		c.tb.Fatalf("the process ended before %q:\n%s", text, p.Log())
		return nil
	})
}

func (c *cutover) exits(p *harness.Process, want int) {
	c.tb.Helper()
	if code, err := p.WaitExit(10 * time.Minute); code != want || err != nil {
		log := p.Log()
		c.tb.Fatalf("exit code %d, want %d, %v\n%s", code, want, err, log[max(len(log)-4000, 0):])
	}
}

func (c *cutover) stop(p *harness.Process, signal syscall.Signal) {
	c.tb.Helper()
	if err := p.Signal(signal); err != nil {
		c.tb.Fatal(err)
	}
	c.exits(p, 0)
}

// move returns the time from the signal that stops the application to its first job on the cluster, and the copy's part of it.
func (c *cutover) move(copying *harness.Process) (downtime, copied time.Duration) {
	leader, began := c.cluster.Leader(), time.Now()
	c.stop(c.app, syscall.SIGTERM)
	interrupted := time.Now()
	c.stop(copying, syscall.SIGINT)
	copied = time.Since(interrupted)
	c.run(leader.Valkey)
	downtime = time.Since(began)
	log := copying.Log()
	c.tb.Log(log[max(len(log)-1500, 0):])
	if !strings.Contains(log, "\nequal: ") {
		c.tb.Error("the copy did not say that both sides are equal")
	}
	return downtime, copied
}

// checkLedger completes all jobs. Each must have been added once and completed once, with the same data.
func (c *cutover) checkLedger() {
	c.stop(c.app, syscall.SIGTERM)
	c.exits(c.start(c.cluster.Leader().Valkey, "drain"), 0)
	events := map[string]string{}
	for _, log := range c.logs {
		text, err := os.ReadFile(log)
		if err != nil {
			c.tb.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			event, job, _ := strings.Cut(strings.TrimSpace(line), " ")
			events[job] += event
		}
	}
	for job, got := range events {
		if got != "addedran" && got != "ranadded" {
			c.tb.Fatalf("job %s: %s", job, got)
		}
	}
	c.tb.Logf("%d jobs ran once each", len(events))
}

func TestCutover(t *testing.T) {
	t.Parallel()
	c := startCutover(t, 3000, 50) // a copy catches up only with what the machine can copy

	t.Log("a copy that is killed can be started again")
	copying := c.follow()
	c.awaitOutput(copying, caughtUp, 1)
	copying.Kill()
	copying = c.follow()
	c.awaitOutput(copying, caughtUp, 1)

	t.Log("it survives the loss of the node that it uses")
	c.used.Kill()
	c.awaitOutput(copying, caughtUp, 2)
	c.used.Start()
	c.used.WaitReady()

	t.Log("and that of the leader, just before the cutover")
	c.cluster.Leader().Kill()
	c.move(copying)
	c.checkLedger()
}

// BenchmarkCutover measures the downtime of an application with many waiting jobs. Run it with -benchtime 1x.
func BenchmarkCutover(b *testing.B) {
	for b.Loop() {
		c := startCutover(b, *cutoverJobs, 500)
		began, copying := time.Now(), c.follow()
		c.awaitOutput(copying, caughtUp, 1)
		following := time.Since(began)
		before := strings.Count(c.app.Log(), "ran ")
		began = time.Now()
		c.awaitOutput(c.app, "ran ", before+5000)
		b.ReportMetric(5000/time.Since(began).Seconds(), "jobs/s")
		downtime, copied := c.move(copying)
		c.checkLedger()
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(following.Seconds(), "until-caught-up-s")
		b.ReportMetric(copied.Seconds(), "last-copy-s")
		b.ReportMetric(downtime.Seconds(), "downtime-s")
	}
}
