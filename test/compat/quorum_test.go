package compat

import (
	"errors"
	"io"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

//tier:processes
func TestNodeWithoutAQuorumReportsNoEmptyQueue(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	followers, leader := c.Followers()
	alone := followers[0].Valkey
	do := func(conn *resptest.Conn, line string) (resptest.Reply, error) {
		return conn.Do(strings.Fields(line)...)
	}
	wantError := func(conn *resptest.Conn, line string) {
		t.Helper()
		if r, err := do(conn, line); err != nil || !strings.HasPrefix(r.Text, "CLUSTERDOWN") {
			t.Fatalf("%s: %+v, %v", line, r, err)
		}
	}
	awaitClose := func(conn *resptest.Conn) {
		t.Helper()
		testenv.Eventually(t, "the connection to be closed", func() bool {
			_, err := do(conn, "PING")
			return err != nil
		})
	}
	dial(t, alone).must(t, "LPUSH q job")
	dial(t, alone).must(t, "XGROUP CREATE s g $ MKSTREAM")
	dial(t, alone).must(t, "CONFIG SET notify-keyspace-events Egx")
	dial(t, alone).must(t, "LLEN q")
	leader.Pause()
	followers[1].Pause()
	worker := resptest.Dial(t, alone)
	wantError(worker, "LLEN q") // it waits until the loss of the quorum is known
	for _, line := range []string{
		"BRPOP q 0.1", "BLMOVE q p LEFT LEFT 0.1", "BZPOPMIN z 0.1", "BLMPOP 0.001 1 q LEFT", "XREADGROUP GROUP g w BLOCK 100 STREAMS s >",
	} {
		wantError(worker, line)
	}
	wantError(worker, "CONFIG SET notify-keyspace-events Egx") // the others may have changed it

	// Once Sentinel is in use, all connections are closed, and later ones if they need the leader.
	if _, err := do(worker, "SENTINEL MASTERS"); err != nil && !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	awaitClose(worker)
	publisher := resptest.Dial(t, alone)
	for _, line := range []string{"BRPOP q 0", "XREADGROUP GROUP g w BLOCK 60000 STREAMS s >", "LPUSH q refused"} {
		late := resptest.Dial(t, alone)
		wantError(late, line)
		awaitClose(late)
		if r, err := do(publisher, "PUBLISH news x"); err != nil || r.Kind != ':' {
			t.Fatalf("a client that needs no quorum: %+v, %v", r, err)
		}
	}

	// A Sentinel client that has kept the address gets no reply to wait for.
	returning := resptest.Dial(t, alone)
	for _, line := range []string{"ROLE", "PUBLISH news x"} {
		if r, err := do(returning, line); err != nil || r.Kind == '-' {
			t.Fatalf("%s: %+v, %v", line, r, err)
		}
	}
	if r, err := do(returning, "LPUSH q refused"); !errors.Is(err, io.EOF) {
		t.Fatalf("a write after ROLE: %+v, %v", r, err)
	}

	leader.Resume()
	followers[1].Resume()
	c.WaitInSync(c.Zones()...)
	if got := settled(t, alone, "LRANGE q 0 -1"); got != "[job]" {
		t.Errorf("the queue holds %s", got)
	}
}
