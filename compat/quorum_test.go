package compat

import (
	"testing"

	"tercet.dev/tercet/raft"
)

func TestWaitTimesOutWithAnErrorOnlyWithoutAQuorum(t *testing.T) {
	for health, want := range map[raft.Health]string{raft.Electing: "*-1", raft.NoQuorum: "-CLUSTERDOWN …"} {
		f := newFake()
		f.status.Leader, f.status.Health = "", health
		_, addr := start(t, Options{Backend: f})
		dial(t, addr).check([][2]string{{"BRPOP q 0.01", want}, {"XREADGROUP GROUP g w BLOCK 10 STREAMS s >", want}})
	}
}

// quorate is a backend that can confirm its quorum without a status.
type quorate struct {
	Backend
	has      bool
	statuses int
}

func (q *quorate) HasQuorum() bool { return q.has }

func (q *quorate) Status() raft.Status {
	q.statuses++
	return raft.Status{Health: raft.NoQuorum}
}

// A status waits while a snapshot is installed, which would delay the timeout of a blocking command.
func TestQuorumCheckReadsTheStatusOnlyWithoutAQuorum(t *testing.T) {
	for has, statuses := range map[bool]int{true: 0, false: 1} {
		b := &quorate{has: has}
		if err := lostQuorum(b); (err == nil) != has || b.statuses != statuses {
			t.Errorf("quorum %t: %v after %d statuses", has, err, b.statuses)
		}
	}
}
