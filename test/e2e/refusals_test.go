package e2e

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/test/harness"
)

// refusing is a node that fails what concerns a topic "refused-CODE" with that error: most of them cannot be brought about at
// will. All else it does.
type refusing struct{ *raft.Node }

// ownDeadline stands for the error of a request whose own time was over, which has the status 504.
const ownDeadline = "deadline"

func (r refusing) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	command, err := proto.DecodeCommand(p.Command)
	if err != nil {
		return raft.Reply{}, errs.Of(errs.BadRequest).With(err)
	}
	topic := ""
	switch c := command.(type) {
	case *proto.Publish:
		topic = c.Topic
	case *proto.Receive:
		topic = c.Topic
	}
	name, refused := strings.CutPrefix(topic, "refused-")
	if !refused {
		return r.Node.Propose(ctx, p)
	}
	if name == ownDeadline {
		return raft.Reply{}, errs.Of(errs.OutcomeUnknown).With(context.DeadlineExceeded)
	}
	code, _ := errs.ByName(name)
	return raft.Reply{}, errs.Of(code)
}

// TestSDKRefusals (decision 27): the unmodified client takes each refusal of a send or a batch for one, and an unknown outcome
// for a failure of the server. The answers are those of the product's server in this process.
func TestSDKRefusals(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	node := nodetest.Start(t, 1)[0]
	serve := func(o server.Options) string {
		t.Helper()
		o.Backend = refusing{node}
		s, err := server.New(o)
		if err != nil {
			t.Fatal(err)
		}
		h := httptest.NewServer(s)
		t.Cleanup(h.Close)
		return h.URL
	}
	token := func(name string, l auth.Limits) auth.Token {
		return auth.Token{Name: name, SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(name))), Scopes: []string{"publish"}, Limits: l}
	}
	tokens, err := auth.New(auth.Options{Tokens: []auth.Token{
		token("slow", auth.Limits{RequestsPerSecond: 0.001, Burst: 1}), token("small", auth.Limits{BytesPerDay: 10}),
	}})
	if err != nil {
		t.Fatal(err)
	}
	var refused, unknown []string
	for _, code := range errs.Codes() {
		switch code.Info().Status {
		case http.StatusTooManyRequests, http.StatusServiceUnavailable:
			refused = append(refused, code.String())
		case http.StatusInternalServerError:
			unknown = append(unknown, code.String())
		}
	}
	unknown = append(unknown, ownDeadline)
	open := serve(server.Options{})
	limited := serve(server.Options{Authorizer: tokens})
	for _, release := range []string{sdkNewest, sdkMiddle} {
		runNode(t, "refusals.test.mjs", 3*len(refused)+2*len(unknown)+3, "TERCET_SDK="+release, "TERCET_STATE=each refusal", "TERCET_NODES=open="+open,
			"TERCET_LIMITED="+limited, "TERCET_REFUSED="+strings.Join(refused, ","), "TERCET_UNKNOWN="+strings.Join(unknown, ","))
	}
}
