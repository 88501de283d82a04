package upgrade

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// A home is the single node of region cle1, for which the cluster under test defers messages.
type home struct {
	*harness.Node
	deferred []string
}

func startHome(t *testing.T, r release) *home {
	t.Helper()
	return &home{Node: harness.Start(t, harness.Options{Nodes: 1, Binary: harness.BinaryOfRelease(t, r.version), Args: []string{"--region", "cle1"}}).Nodes[0]}
}

// flag makes a node the home's neighbour.
func (h *home) flag() string { return "--neighbour=cle1=" + h.URL() }

// publishHome publishes to the home through its neighbour until the response has the given status and text.
func (s *session) publishHome(topic, body string, status int, text string) {
	s.t.Helper()
	header := map[string]string{"Vqs-Idempotency-Key": body, "Tercet-Key": "key"}
	harness.Until(s.t, time.Minute, text, func() error {
		if a := s.http.Do(s.t.Context(), "POST", "/regions/cle1/api/v3/topic/"+topic, header, strings.NewReader(body)); a.Status != status || !bytes.Contains(a.Body, []byte(text)) {
			return fmt.Errorf("%v", a)
		}
		return nil
	})
}

// stop kills the home once the neighbour has reached it.
func (h *home) stop(neighbour *session) {
	neighbour.publishHome("forwarded", "x", http.StatusCreated, "messageId")
	h.Kill()
}

func (h *home) deferMessage(neighbour *session, body string) {
	neighbour.publishHome("relocated", body, http.StatusAccepted, "deferred")
	h.deferred = append(h.deferred, body)
}

// expectRelocation starts the home and waits until it has the deferred messages, in order.
func (h *home) expectRelocation(t *testing.T) {
	h.Start()
	client := h.NewClient()
	defer client.Close()
	var got []string
	harness.Until(t, time.Minute, "relocation", func() error {
		ds, _ := client.Receive(t.Context(), harness.Receive{Topic: "relocated", Group: "g", Max: 10, Visibility: time.Hour})
		for _, d := range ds {
			got = append(got, string(d.Body))
		}
		if !slices.Equal(got, h.deferred) {
			return fmt.Errorf("the home has %q, want %q", got, h.deferred)
		}
		return nil
	})
}
