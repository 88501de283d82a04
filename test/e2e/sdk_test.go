package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// The releases of the client that the tests run, by the names they are installed by.
const (
	sdkNewest = "queue-newest"  // 0.12.1
	sdkMiddle = "@vercel/queue" // 0.6.0
	sdkOldest = "queue-oldest"  // 0.1.1
)

var sdkReleases = []string{sdkNewest, sdkMiddle, sdkOldest}

// TestSDK runs the unmodified npm package @vercel/queue against three nodes: whole, without one zone, and without a majority.
func TestSDK(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c, nodes := wholeSDK(t, sdkNewest, 68)
	runNode(t, "large.test.mjs", 2, nodes)
	c.EqualHashes()

	followers, leader := c.Followers()
	t.Run("a zone away", func(t *testing.T) {
		followers[0].Kill()
		c.WaitInSync(zonesWithout(c, followers[0])...)
		runNode(t, "refusals.test.mjs", 8, "TERCET_STATE=zone away", sdkNodes(leader, followers[1]))
	})
	t.Run("no majority", func(t *testing.T) {
		leader.Kill()
		runNode(t, "refusals.test.mjs", 3, "TERCET_STATE=no majority", sdkNodes(nil, followers[1]))
	})
}

// TestOldestSDK does the same with the package's oldest release, which offers less.
func TestOldestSDK(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c, _ := wholeSDK(t, sdkOldest, 53)
	c.EqualHashes()
}

// wholeSDK takes a release through the queue's whole life on a cluster of its own, since it moves the clock.
func wholeSDK(t *testing.T, release string, least int) (c *harness.Cluster, nodes string) {
	harness.InstallPackages(t, "sdk")
	c = harness.Start(t, harness.Options{Args: []string{"--virtual-clock"}})
	followers, leader := c.Followers()
	nodes = sdkNodes(leader, followers...)
	runNode(t, "queue.test.mjs", least, nodes, "TERCET_SDK="+release)
	return c, nodes
}

// sdkNodes tells the clients where the nodes are. There may be no leader.
func sdkNodes(leader *harness.Node, followers ...*harness.Node) string {
	var nodes []string
	if leader != nil {
		nodes = append(nodes, "leader="+leader.URL())
	}
	for _, n := range followers {
		nodes = append(nodes, "follower="+n.URL())
	}
	return "TERCET_NODES=" + strings.Join(nodes, ",")
}

// TestSDKFailover: the leader is killed while unmodified clients, the newest and the oldest, send and receive.
func TestSDKFailover(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	c := harness.Start(t, harness.Options{Args: []string{"--virtual-clock"}})
	followers, leader := c.Followers()
	runNode(t, "failover.test.mjs", 1, fmt.Sprint("TERCET_VICTIM=", leader.Process().PID), sdkNodes(leader, followers...))
	leader.Kill() // it is dead; the harness is to know
	leader.Start()
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
}

var (
	passedLine = regexp.MustCompile(`(?m)^# pass (\d+)$`)
	badLine    = regexp.MustCompile(`(?m)^# (fail|cancelled|skipped|todo) ([1-9]\d*)$`)
)

// runNode runs one file of tests with Node's own runner and fails the test unless all passed, and at least this
// many.
func runNode(t *testing.T, file string, least int, env ...string) {
	t.Helper()
	// Against hanging; all tests of the file together have to be done by then.
	timeout := fmt.Sprint("--test-timeout=", harness.Patience(5*time.Minute).Milliseconds())
	cmd := exec.CommandContext(t.Context(), "node", "--test", timeout, "--test-reporter=tap", file)
	cmd.Dir = "sdk"
	cmd.Env = append(harness.Environment(), append(env, "NODE_ENV=production")...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		t.Fatalf("node --test %s: %v %v", file, err, exit)
	}
	text := out.String()
	passed := 0
	if m := passedLine.FindStringSubmatch(text); m != nil {
		passed, _ = strconv.Atoi(m[1])
	}
	switch {
	case err != nil || badLine.MatchString(text):
		t.Errorf("node --test %s: %v\n%s", file, err, failures(text))
	case passed < least:
		t.Errorf("node --test %s: %d tests passed, want %d at least\n%s", file, passed, least, text)
	default:
		t.Logf("node --test %s: %d tests passed", file, passed)
	}
}

// failures drops the lines of tests that passed from a report.
func failures(tap string) string {
	var b strings.Builder
	inPassed := false
	for line := range strings.Lines(tap) {
		trimmed := strings.TrimLeft(line, " ")
		switch {
		case strings.HasPrefix(trimmed, "ok "):
			inPassed = true
			continue
		case strings.HasPrefix(trimmed, "not ok "), strings.HasPrefix(trimmed, "# "):
			inPassed = false
		}
		if !inPassed {
			b.WriteString(line)
		}
	}
	return b.String()
}
