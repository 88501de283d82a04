package request

import (
	"context"
	"net/http"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access/need"
)

// Cluster is what a node of a cluster can do beyond Backend. The gateway can do none of it.
type Cluster interface {
	ClusterID() string
	// FeatureLevel is the level that this node has applied, or 0 until it has joined.
	FeatureLevel() uint32
	// Leading reports whether this node is the leader and ready to serve, and its term.
	Leading() (term uint64, ok bool)
	// AwaitContact waits briefly if this node may just have been cut off.
	AwaitContact(ctx context.Context)

	// StaleQuery reads this node's own state, and QueryMember that of any member.
	StaleQuery(q proto.Query) (proto.Answer, error)
	QueryMember(ctx context.Context, name string, q proto.Query) (proto.Answer, error)
	// LoadPart reads one part of a large message.
	LoadPart(ctx context.Context, d *proto.Delivery, number uint32) ([]byte, error)
	StoredBytes(topics []proto.TopicInfo) ([]uint64, error)
	Totals() proto.Totals

	// OnAsk registers the handler of the requests that AskLeader and AskMember send to a node.
	OnAsk(subject string, answer func(question []byte) ([]byte, error))
	AskLeader(ctx context.Context, subject string, question []byte) ([]byte, error)
	AskMember(ctx context.Context, name, subject string, question []byte) ([]byte, error)

	Finalize(ctx context.Context) error
	SetIntendedZones(ctx context.Context, zones int) error
}

var _ Cluster = (*raft.Node)(nil)

// Cells is a Cluster that can be one of several cells.
type Cells interface {
	Cluster
	// Admit runs before authentication, and fails if this cell knows that its tokens are out of date.
	// It returns the request to serve. topic is the one in the path, or "".
	Admit(response http.Header, r *http.Request, topic string, needs need.Need) (*http.Request, error)
	// DebounceWarning says why a message of the topic may not replace the previous one with its debounce key, or returns "".
	DebounceWarning(topic string) string
	// EpochPrefix returns the start of the ID of a publish that is handed to another region.
	EpochPrefix(topic string) string
	// Forwards reports whether this node can send requests to other cells.
	Forwards() bool
	// LowestLevel is the feature level that every cell is known to have reached.
	LowestLevel() uint32
	// MembersOf returns the nodes of the cell that stores a message.
	MembersOf(id proto.MessageID) []raft.NodeStatus
	// NoteUnavailable sets cellhttp.HeaderUnavailable if a cell of the topic is down.
	NoteUnavailable(response http.Header, topic string)
	// QueryOpen reads a topic without its draining cells.
	QueryOpen(ctx context.Context, q proto.Query) (proto.Answer, error)
}

// Gateway is a Backend that keeps its messages in a Valkey server.
type Gateway interface {
	// Durability describes what that server's acknowledgement guarantees.
	Durability() string
}

// classify finds out what kind of backend the server has. Nothing else asks a Backend for further methods.
func (env *Env) classify() {
	env.Cluster, _ = env.Backend.(Cluster)
	env.Cells, _ = env.Backend.(Cells)
	env.Gateway, _ = env.Backend.(Gateway)
}

// HasLevel reports whether whichever cell gets a command has a feature level. The gateway has none.
func (env *Env) HasLevel(level uint32) bool {
	if env.Cells != nil {
		return env.Cells.LowestLevel() >= level
	}
	return env.Cluster != nil && env.Cluster.FeatureLevel() >= level
}

// NeedCluster returns an error at the gateway, and at a node that has not joined. what names the feature in the error.
func (env *Env) NeedCluster(what string) *errs.Error { return env.NeedLevel(feature.Oldest, what) }

// NeedLevel is NeedCluster for a feature that also needs a feature level.
func (env *Env) NeedLevel(need uint32, what string) *errs.Error {
	if env.Cluster == nil {
		return errs.New(errs.Unsupported, "the gateway does not support %s", what).WithHint("omit it, or use a Tercet cluster")
	}
	level := env.Cluster.FeatureLevel()
	if level == 0 {
		return errs.New(errs.NoLeader, "this node has not joined its cluster yet")
	}
	level = max(level, feature.Oldest) // this node may lag, but no leader serves below that
	if level < need {
		return errs.New(errs.Unsupported,
			"%s needs feature level %d, and the cluster is at %d: upgrade all nodes, then run tercet cluster finalize", what, need, level)
	}
	return nil
}
