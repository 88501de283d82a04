package server

import (
	"context"
	"sync"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// fakeBackend injects what a real node cannot be made to answer on demand: unknown outcomes, overload, refusals of
// every code, and deliveries with fixed times for golden files.
type fakeBackend struct {
	propose func(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	query   func(ctx context.Context, q proto.Query) (proto.Answer, error)
	status  raft.Status
	ready   error
	live    error
	change  func(ctx context.Context, verb, name string) error

	mu       sync.Mutex
	commands []proto.Command
	// toLead is who leads after Status was asked leaderless times more.
	toLead     string
	leaderless int
}

var fakeSecret = []byte("0123456789abcdef0123456789abcdef")

func (f *fakeBackend) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	if f.propose != nil {
		if p.Timeout > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, p.Timeout)
			defer cancel()
		}
		return f.propose(ctx, p)
	}
	command, err := proto.DecodeCommand(p.Command)
	if err != nil {
		return raft.Reply{}, errs.Of(errs.Internal).With(err)
	}
	f.mu.Lock()
	f.commands = append(f.commands, command)
	f.mu.Unlock()
	reply := raft.Reply{Index: 7, Term: 3, Zones: 3}
	switch c := command.(type) {
	case *proto.Publish:
		reply.Published = proto.Published{Index: 7, Pos: 1, Count: uint32(len(c.Messages))}
	case *proto.Settle:
		reply.Codes = []errs.Code{errs.OK}
	}
	return reply, nil
}

func (f *fakeBackend) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if f.query != nil {
		return f.query(ctx, q)
	}
	return proto.Answer{}, nil
}

func (f *fakeBackend) Secret() []byte { return fakeSecret }
func (f *fakeBackend) Ready() error   { return f.ready }
func (f *fakeBackend) Live() error    { return f.live }

func (f *fakeBackend) StateHash() (index, hash uint64) { return f.status.AppliedIndex, 0xabc }

// Status is the status that the test gave; while leadership is on its way there is no leader.
func (f *fakeBackend) Status() raft.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	st := f.status
	if f.toLead != "" {
		f.leaderless--
		if f.leaderless < 0 {
			f.status.Leader, f.toLead = f.toLead, ""
		}
		st.Leader = ""
	}
	return st
}

func (f *fakeBackend) member(ctx context.Context, verb, name string) error {
	if f.change != nil {
		return f.change(ctx, verb, name)
	}
	return nil
}

func (f *fakeBackend) AddMember(ctx context.Context, name string) error {
	return f.member(ctx, "add", name)
}

func (f *fakeBackend) RemoveMember(ctx context.Context, name string) error {
	return f.member(ctx, "remove", name)
}

func (f *fakeBackend) ReplaceMember(ctx context.Context, name string) error {
	return f.member(ctx, "replace", name)
}

func (f *fakeBackend) TransferLeadership(ctx context.Context, name string) error {
	f.mu.Lock()
	f.toLead, f.leaderless = name, 2
	if name == "" {
		f.toLead = "another"
	}
	f.mu.Unlock()
	return f.member(ctx, "transfer", name)
}

// last returns the last command that was proposed.
func (f *fakeBackend) last() proto.Command {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.commands) == 0 {
		return nil
	}
	return f.commands[len(f.commands)-1]
}

// unnamed is a node that has not got the cluster's secret yet.
type unnamed struct{ *fakeBackend }

func (unnamed) Secret() []byte { return nil }

// TestNothingUnnamed: a node that cannot name messages yet has none stored or leased.
func TestNothingUnnamed(t *testing.T) {
	f := &fakeBackend{}
	_, base := start(t, Options{Backend: unnamed{f}})
	expect(t, call(t, "POST", base+"/api/v3/topic/t", []byte("m")), 429, "no_leader")
	expect(t, call(t, "POST", base+"/api/v3/topic/t/consumer/g", nil, "Accept", wire.MediaMultipart), 503, "no_leader")
	if len(f.commands) > 0 {
		t.Errorf("proposed: %+v", f.commands)
	}
}

// TestChangesOnlyWhatDiffers: a PATCH leaves alone what others set at the same time.
func TestChangesOnlyWhatDiffers(t *testing.T) {
	f := &fakeBackend{query: func(context.Context, proto.Query) (proto.Answer, error) {
		return proto.Answer{Groups: []proto.GroupInfo{{Topic: "t", Name: "g", Settings: proto.GroupSettings{MaxDeliveries: 3}}}}, nil
	}}
	_, base := start(t, Options{Backend: f})
	expect(t, call(t, "PATCH", base+"/v1/topics/t/groups/g", []byte(`{"maxConcurrency":5,"maxDeliveries":3}`)), 200, "")
	if set, ok := f.commands[0].(*proto.GroupSet); !ok || set.Only != proto.OnlyMaxConcurrency || set.Settings.MaxConcurrency != 5 {
		t.Errorf("proposed: %+v", f.commands[0])
	}
}

// fakeCluster is a fakeBackend that the server takes for a cluster. A method that no test expects panics.
type fakeCluster struct {
	*fakeBackend
	request.Cluster
}

func clusterOf(f *fakeBackend) fakeCluster { return fakeCluster{fakeBackend: f} }

func (fakeCluster) ClusterID() string                          { return "" }
func (fakeCluster) Totals() proto.Totals                       { return proto.Totals{} }
func (fakeCluster) OnAsk(string, func([]byte) ([]byte, error)) {}

func (f fakeCluster) QueryMember(ctx context.Context, _ string, q proto.Query) (proto.Answer, error) {
	return f.Query(ctx, q)
}
