package region_test

import (
	"context"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/region"
)

func TestStatusNamesNoTopicToARevokedToken(t *testing.T) {
	t.Parallel()
	s := newSite(t, "cle1")
	s.start()
	r, err := region.New(region.Options{
		Node: s.node.Raft, Remotes: []*region.Remote{{Region: "iad1"}}, Logger: s.cfg.Logger, Registerer: prometheus.NewRegistry(),
		AskOutbox: func(context.Context, string, []byte) ([]byte, error) {
			return []byte(`{"RelocationError":"orders is full"}`), nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	for want, verdict := range map[string]error{"orders is full": nil, "": errs.Of(errs.Unauthorized)} {
		got, err := r.Status(access.Defer(t.Context(), func(context.Context) error { return verdict }))
		if err != nil || got.Neighbours[0].RelocationError != want {
			t.Errorf("got %+v, %v; want %q", got, err, want)
		}
	}
}
