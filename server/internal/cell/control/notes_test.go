package control_test

import (
	"context"
	"testing"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/internal/cell/control"
	"tercet.dev/tercet/server/internal/cell/network"
)

func TestNotesNameNoTopicToARevokedToken(t *testing.T) {
	node, log := celltest.New(t).Raft(), hclog.NewNullLogger()
	n, err := network.New(network.Options{Node: node, Logger: log, Dir: t.TempDir()})
	if err == nil {
		err = n.Load(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	c := control.New(n, log, nil)
	node.OnAsk("cell notes", func([]byte) ([]byte, error) { return []byte(`[{"topic":"orders","reason":"orders"}]`), nil })
	for want, verdict := range map[string]error{"orders": nil, "": errs.Of(errs.Unauthorized)} {
		got := c.Notes(access.Defer(t.Context(), func(context.Context) error { return verdict }))
		if (len(got) == 0) != (want == "") || len(got) > 0 && got[0].Topic != want {
			t.Errorf("got %+v, want %q", got, want)
		}
	}
}
