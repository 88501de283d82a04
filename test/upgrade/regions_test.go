package upgrade

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testenv"
	"tercet.dev/tercet/test/harness"
)

// A node of the release neither counts the quota nor hides the outbox, so a cluster that may still have one only forwards.
func TestDeferralNeedsFinalize(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	home := harness.Start(t, harness.Options{Nodes: 1, Args: []string{"--region", "cle1"}})
	opts := options(1, harness.Binary(t))
	opts.Args = append(opts.Args, "--neighbour", "cle1="+home.Nodes[0].URL())
	away := harness.New(t, opts)
	if err := extract(archiveFile, away.Nodes[0].Data); err != nil {
		t.Fatal(err)
	}
	away.Nodes[0].Start()
	away.WaitInSync(away.Zones()...)
	s := connect(t, away.Nodes[0])
	expect := func(status int, text string) {
		t.Helper()
		harness.Until(t, time.Minute, text, func() error {
			if a := s.http.Do(t.Context(), "POST", "/regions/cle1/api/v3/topic/t", nil, strings.NewReader("x")); a.Status != status || !bytes.Contains(a.Body, []byte(text)) {
				return fmt.Errorf("%v", a)
			}
			return nil
		})
	}
	expect(http.StatusCreated, "messageId")
	home.Nodes[0].Kill()
	expect(http.StatusTooManyRequests, "needs feature level 3")
	s.cli("cluster finalize")
	expect(http.StatusAccepted, "deferred")
}
