package e2e

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

// TestUploadThroughKills (decision 22): the leader is killed with SIGKILL while a message in parts is on its way through another
// node: in the middle and when all parts are there, in a campaign behind each of them. What was confirmed is there once and
// whole, what was refused is not there, and after the deadline nothing is left of any upload.
func TestUploadThroughKills(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	c := harness.Start(t, harness.Options{Args: []string{"--virtual-clock"}})
	const parts = 12
	body := workload.Body("large", parts*limits.PartBytes)
	var at []int
	for n := range parts + 1 {
		at = append(at, n)
	}
	outcomes := map[string]int{}
	for _, sent := range harness.Scale([]int{7, parts}, at) {
		followers, leader := c.Followers()
		topic := fmt.Sprint("upload-", sent)
		cl := client(t, followers[0])
		r, w := io.Pipe()
		answer := make(chan harness.Answer, 1)
		go func() {
			answer <- cl.Do(t.Context(), http.MethodPost, "/api/v3/topic/"+topic, map[string]string{"Content-Type": "application/octet-stream"}, r)
			r.Close()
		}()
		if _, err := w.Write(body[:sent*limits.PartBytes]); err != nil {
			t.Fatal(err)
		}
		if sent*limits.PartBytes > limits.MessageBytesMax {
			look := client(t, leader)
			harness.Until(t, time.Minute, "the upload to begin, which opens the topic", func() error {
				if a := look.Do(t.Context(), http.MethodGet, "/v1/topics/"+topic, nil, nil); a.Status != http.StatusOK {
					return fmt.Errorf("%v", a)
				}
				return nil
			})
		}
		leader.Kill()
		if _, err := w.Write(body[sent*limits.PartBytes:]); err != nil {
			t.Logf("the node does not take the rest: %v", err)
		}
		w.Close()
		a := <-answer
		outcomes[fmt.Sprint(a.Outcome, " ", a.Status)]++
		leader.Start()
		c.WaitInSync(c.Zones()...)
		got := receiveAll(t, client(t, leader), topic, "g")
		for _, d := range got {
			if !bytes.Equal(d.Body, body) {
				t.Errorf("killed after %d parts: %d bytes came back of %d", sent, len(d.Body), len(body))
			}
		}
		want := map[harness.Outcome][]int{harness.OK: {1}, harness.No: {0}, harness.Unknown: {0, 1}}[a.Outcome]
		if !slices.Contains(want, len(got)) {
			t.Errorf("killed after %d parts: the client was told %v, and %d messages are there", sent, a, len(got))
		}
	}
	t.Logf("outcomes: %v", outcomes)
	advance(t, client(t, c.Nodes[0]), 61*time.Second)
	for _, n := range c.Nodes {
		harness.Until(t, time.Minute, "nothing to be left of the uploads on "+n.ID, func() error {
			if left := gauge(t, n, "tercet_uploads"); left != 0 {
				return fmt.Errorf("%d are left", left)
			}
			return nil
		})
	}
	c.EqualHashes()
}
