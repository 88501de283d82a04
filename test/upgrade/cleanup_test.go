package upgrade

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

const (
	// cleanupStep is about the number of messages that one log entry cleans up.
	cleanupStep = limits.ScannedPerCommandMax / 4
	// storedRetries is the size of the group in cleanupFile.
	storedRetries = 5 * cleanupStep
)

// addRetries gives a group n messages whose first delivery has failed.
func addRetries(s *session, n int) {
	const batch = 1000
	s.command("XGROUP CREATE retried g 0 MKSTREAM")
	for from := 0; from < n; from += batch {
		var ids []string
		var adds valkey.Commands
		for i := range batch {
			ids = append(ids, fmt.Sprint("1-", from+i))
			adds = append(adds, s.resp.B().Arbitrary("XADD", "retried", ids[i], "f", "v").Build())
		}
		s.resp.DoMulti(s.t.Context(), adds...)
		s.command(fmt.Sprintf("XREADGROUP GROUP g c COUNT %d STREAMS retried >", batch))
		if got := s.command(fmt.Sprint("XNACK retried g FAIL IDS ", batch, " ", strings.Join(ids, " "))); got != int64(batch) {
			s.t.Fatalf("XNACK released %v of %d entries", got, batch)
		}
	}
}

// beginCleanup lowers the limit on deliveries, so that the group gives up all retries.
func beginCleanup(s *session) { s.call("PATCH /v1/topics/retried/groups/g", `{"maxDeliveries":1}`) }

// expectCleanup waits until each of the n retries has been given up once, and the group delivers again.
func expectCleanup(s *session, n int) {
	lost, parked := n, 0
	if featureLevel(s) >= feature.Level10 {
		lost, parked = 0, n
	}
	harness.Until(s.t, time.Minute, "the end of the cleanup", func() error {
		g := decode[wire.Group](s.t, s.call("GET /v1/topics/retried/groups/g?rates=false", ""))
		if g.Depth != 0 || int(g.Lost) != lost || g.Parked != parked {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	s.publish("retried", "after the cleanup")
	s.drain("retried", "g", nil, "after the cleanup")
}

// writeCleanupBackup takes a backup between two steps of a cleanup, which a slow log keeps apart.
func writeCleanupBackup(t *testing.T) {
	n, dest := latest.start(t, 1).Nodes[0], t.TempDir()
	s := connect(t, n)
	addRetries(s, storedRetries)
	s.cli("cluster scrub") // makes a checkpoint, so that the backup's is quick
	n.Stop()
	n.StartWith("--emulate-sync", "500ms")
	n.WaitReady()
	s = connect(t, n)
	beginCleanup(s)
	s.cli("backup create --allow-plaintext " + dest)
	if err := archive(dest, latest.file(cleanupFile)); err != nil {
		t.Fatal(err)
	}
}

func TestReleasedCleanupContinues(t *testing.T) {
	t.Parallel()
	forEachRelease(t, releases[6:], func(t *testing.T, r release) {
		n, dest := harness.New(t, options(1, harness.Binary(t))).Nodes[0], t.TempDir()
		if err := extract(r.file(cleanupFile), dest); err != nil {
			t.Fatal(err)
		}
		run(t, n.Binary, nil, "backup", "restore", "--live", dest, "--data", n.Data)
		e, err := engine.Open(engine.Options{Dir: filepath.Join(n.Data, "engine")})
		if err != nil {
			t.Fatal(err)
		}
		a, err := e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "retried", Group: "g"})
		e.Close()
		if err != nil || a.Groups[0].Unsettled == 0 || a.Groups[0].Unsettled >= storedRetries {
			t.Fatalf("the backup is not from the middle of the cleanup: %+v, %v", a.Groups, err)
		}
		n.StartWith()
		n.WaitReady()
		expectCleanup(connect(t, n), storedRetries)
	})
}
