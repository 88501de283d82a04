package swarm

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/test/harness"
)

type token struct {
	name    string
	revoked time.Time
	// pending lists the cells that the reply to the revocation named.
	pending string
	// tried is set once it has been used after that. The audit uses it again.
	tried bool
}

// revocationTime is twice the second within which a revocation is in force in other cells.
// Within a cluster it is in force when its reply arrives.
const revocationTime = 2 * time.Second

func secret(name string) string { return "swarm-token-0123456789abcdef-" + name }

func newToken(name string, scopes ...string) object {
	return object{"name": name, "scopes": scopes, "sha256": fmt.Sprintf("%x", sha256.Sum256([]byte(secret(name))))}
}

// requireTokens turns authentication on. The topic "spread" lets each cell take publishes by itself.
func (w *world) requireTokens() {
	if w.hasCells() {
		w.must(w.cells[0], "send spread x")
		w.must(w.cells[0], "topic spread spread")
	}
	w.awaitHealth(func() error {
		answer := w.call(w.reachable(0).client, "POST /v1/tokens?allowOpenValkey=true", newToken("admin", "admin", "publish", "receive"))
		if answer.Outcome != harness.OK && answer.Status != http.StatusConflict {
			return fmt.Errorf("create a token: %v", answer)
		}
		return nil
	})
}

func (a *app) token(x args) {
	if x["do"] == "create" || len(a.tokens) == 0 {
		t := &token{name: fmt.Sprint(a.topic, "-", a.clock.now().real.Microseconds())}
		a.tokens = append(a.tokens, t)
		a.call("POST /v1/tokens", newToken(t.name, "publish"))
		return
	}
	for _, t := range a.tokens {
		if !t.revoked.IsZero() {
			continue
		}
		if answer := a.call("DELETE /v1/tokens/"+t.name, nil); answer.Outcome == harness.OK {
			t.revoked, t.pending = time.Now(), answer.Header.Get(pendingCells)
		}
		return
	}
}

// tryRevoked publishes with the revoked tokens at every node. A pending cell may still take messages
// itself until it has healed, but the first cell must not take any through it.
func (a *app) tryRevoked() {
	var running sync.WaitGroup
	for _, t := range a.tokens {
		spreading := a.w.hasCells() && time.Since(t.revoked) < revocationTime
		if t.revoked.IsZero() || spreading || t.tried && !a.auditing {
			continue
		}
		t.tried = true
		for id, cell := range a.w.cells {
			topics := []string{"first"}
			if id > 0 && (a.auditing || !strings.Contains(t.pending, fmt.Sprint(id))) {
				topics = append(topics, "spread")
			}
			for _, n := range cell.nodes {
				c := *n.client
				c.Timeout, c.Header = time.Second, http.Header{"Authorization": {"Bearer " + secret(t.name)}}
				for _, topic := range topics {
					running.Go(func() {
						if p := c.Publish(a.w.Context(), topic, nil, nil); a.applies("revoked", p.Status != 0) && p.Outcome == harness.OK {
							a.violate("revoked", "token %s published to %q at %s, %v after its revocation",
								t.name, topic, n.ID, time.Since(t.revoked))
						}
					})
				}
			}
		}
	}
	a.unlocked(running.Wait)
}
