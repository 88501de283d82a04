package deadletter

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

func TestDeploymentOfANotice(t *testing.T) {
	const failure = 10
	at := func(second int) string { return time.Unix(int64(second), 0).UTC().Format(time.RFC3339) }
	// Subscriptions are group/deployment, oldest first, and end with ! if they are retiring. What happened after the
	// failure is marked too: + before a new one, and ~ after a pruned one.
	for _, c := range []struct{ subscriptions, failed, want string }{
		{"", "v1", "v1"},
		{"refund/", "v1", "v1"},
		{"refund/v2", "v1", "v2"},
		{"refund/v2", "", "v2"},
		{"refund/v1! refund/v2", "v1", "v1"},
		{"refund/v1 refund/v2", "other", "v2"},
		{"refund/v1 refund/v2!", "other", "v1"},
		{"refund/v1!", "other", "other"},
		{"refund/v2 log/", "", "v2"},
		{"refund/ refund/branch log/branch", "", ""},
		{"refund/ refund/branch", "branch", "branch"},
		{"refund/v1~ +refund/v2", "other", "v1"},
		{"refund/v1~ +refund/v2", "v2", "v1"},
		{"refund/v1! +refund/v2", "other", "v2"},
		{"+refund/v2", "v1", "v2"},
	} {
		var subs []wire.Subscription
		for i, text := range strings.Fields(c.subscriptions) {
			s := wire.Subscription{CreatedAt: at(i), ChangedAt: at(i), Retiring: strings.ContainsAny(text, "!~")}
			if strings.ContainsAny(text, "+~") {
				s.ChangedAt = at(failure + 1 + i)
			}
			if text[0] == '+' {
				s.CreatedAt = s.ChangedAt
			}
			s.ConsumerGroup, s.DeploymentID, _ = strings.Cut(strings.Trim(text, "+!~"), "/")
			subs = append(subs, s)
		}
		if got := (routes{subs: subs}).deploymentFor(c.failed, at(failure)); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestNoticesFollowARollout(t *testing.T) {
	r := newRig(t)
	subscribe := func(topic, deployment string) {
		r.do(&proto.Advance{By: time.Second})
		s := wire.Subscription{Topic: topic, ConsumerGroup: "refund", DeploymentID: deployment, URL: "http://127.0.0.1:3000/"}
		if _, _, _, err := r.pusher.Create(t.Context(), &s, false); err != nil {
			t.Fatal(err)
		}
	}
	subscribe("fail*", "v2")
	subscribe("orders", "v1")
	r.reject(2, proto.NewMessage{Deployment: "v1"})
	r.afterPublish = func(*raft.Reply) error { return errs.Of(errs.OutcomeUnknown) }
	r.relay.Due(t.Context())
	subscribe("failed", "v3")
	r.relay.Due(t.Context())
	r.do(&proto.Advance{By: time.Second})
	r.reject(1, proto.NewMessage{})
	r.relay.Due(t.Context())
	var got []string
	for _, d := range r.settle("failed", proto.Acknowledge) {
		got = append(got, d.Deployment)
	}
	if strings.Join(got, " ") != "v2 v2 v3" {
		t.Errorf("notices for the deployments %q", got)
	}
	r.expectWaiting(0)
}
