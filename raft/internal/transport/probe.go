package transport

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/peer"
)

const (
	// hedgeAfter is how long the nearest voters have to answer a probe before all are asked.
	hedgeAfter = 2 * time.Millisecond
	// Every remeasureEvery-th probe goes to all voters, to find the nearest again.
	remeasureEvery = 64
	// probesMax bounds the unanswered probes to one voter.
	probesMax = 8
)

// prober holds the voters that a leader probes to confirm its term.
type prober struct {
	mu     sync.Mutex
	voters []*probed // all but this node
	// needed is how many of them complete a majority.
	needed int
	rounds int
}

type probed struct {
	id         hraft.ServerID
	unanswered int
	roundTrip  time.Duration
}

func (p *prober) configure(self hraft.ServerID, c hraft.Configuration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.voters = nil
	for _, s := range c.Servers {
		if s.Suffrage == hraft.Voter && s.ID != self {
			p.voters = append(p.voters, &probed{id: s.ID})
		}
	}
	p.needed = (len(p.voters) + 1) / 2
}

// ConfirmLeadership waits until a majority has responded, in term, to requests sent at or after since. It sends heartbeats,
// first to just enough voters for a majority. This node must have been elected in term.
func (t *Transport) ConfirmLeadership(ctx context.Context, term uint64, since time.Time) error {
	for wait := hedgeAfter; ; wait *= 2 {
		t.probe(term, wait > hedgeAfter)
		hedge := time.NewTimer(wait)
		ended, err := t.marks.awaitConfirmed(ctx, term, since, hedge.C)
		hedge.Stop()
		if ended {
			return err
		}
	}
}

// probe sends a heartbeat to the nearest voters, or to all.
func (t *Transport) probe(term uint64, all bool) {
	t.mu.Lock()
	over := term <= t.mu.over
	t.mu.Unlock()
	if over || t.stalled() {
		return // a heartbeat would delay the next election
	}
	type target struct {
		voter *probed
		conn  *peer.Conn
	}
	targets, p := make([]target, 0, 4), &t.prober
	p.mu.Lock()
	p.rounds++
	slices.SortStableFunc(p.voters, func(a, b *probed) int {
		return cmp.Or(cmp.Compare(a.unanswered, b.unanswered), cmp.Compare(a.roundTrip, b.roundTrip))
	})
	for _, v := range p.voters {
		if v.unanswered == probesMax || len(targets) == p.needed && !all && p.rounds%remeasureEvery != 0 {
			break
		}
		if link, err := t.o.Mesh.Link(peer.ID(v.id), peer.Control); err == nil {
			if conn := link.Current(); conn != nil {
				v.unanswered++
				targets = append(targets, target{v, conn})
			}
		}
	}
	p.mu.Unlock()
	for _, to := range targets {
		t.sendProbe(to.conn, to.voter, term)
	}
}

func (t *Transport) sendProbe(conn *peer.Conn, v *probed, term uint64) {
	body, sent := encodeHeartbeat(&hraft.AppendEntriesRequest{RPCHeader: t.ownHeader, Term: term}), time.Now()
	conn.Go(kindHeartbeat, t.o.Shard, [][]byte{body}, func(reply []byte, err error) {
		var resp hraft.AppendEntriesResponse
		if err == nil {
			resp, err = decodeAppendResponse(peer.ID(v.id), reply)
		}
		now, confirms := time.Now(), err == nil && resp.Term == term
		t.prober.mu.Lock()
		v.unanswered--
		v.roundTrip = now.Sub(sent)
		if !confirms {
			v.roundTrip = t.o.CallTimeout
		}
		t.prober.mu.Unlock()
		if confirms {
			t.marks.exchanged(v.id, term, sent, now)
		}
	})
}
