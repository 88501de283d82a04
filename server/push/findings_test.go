package push

import (
	"context"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

// threePages answers every comparison of two groups in three pages, each with one message in common.
type threePages struct{ *raft.Node }

func (b threePages) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if q.Kind == proto.QueryOverlap {
		return query.Serve(&q, func(r query.Overlap) (query.Count, error) {
			return query.Count{Count: 1, Next: (r.From + 1) % 3}, nil
		})
	}
	return b.Node.Query(ctx, q)
}

func TestRedriveComparesOnePageUnlessItIsADryRun(t *testing.T) {
	t.Parallel()
	node := nodetest.Start(t, 1)[0]
	r, app := newRigWith(t, node, threePages{node}, loopback), newEndpointServer(t)
	former := wire.ApplicationDeployment{ID: "d1", Routes: []wire.ApplicationRoute{{Topic: "t", ConsumerGroup: "former", Endpoint: app.URL}}}
	if err := r.RecordApplication(t.Context(), wire.Application{Source: "shop", Deployments: []wire.ApplicationDeployment{former}}, false); err != nil {
		t.Fatal(err)
	}
	r.create(wire.Subscription{Source: "shop", Topic: "t", ConsumerGroup: "g", URL: app.URL})
	for dryRun, want := range map[bool]string{true: "run 3 dead letters again", false: "run at least 1 dead letter again"} {
		findings := r.d.planRedrive(t.Context(), &proto.Parked{Topic: "t", Group: "g", Max: 10, DryRun: dryRun}, true)
		if len(findings) == 0 || !strings.Contains(findings[0].Message, want) {
			t.Errorf("dry run %t: %+v, want %q", dryRun, findings, want)
		}
	}
}
