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
