package cell

import (
	"context"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
)

// ownCell has the methods of raft.Node that a Router passes to its node, because they are about that
// node or its cluster. Any method that reads or changes messages must be routed instead.
type ownCell interface {
	Status() raft.Status
	Live() error
	Leading() (term uint64, ok bool)
	ClusterID() string
	FeatureLevel() uint32
	WallTime() time.Time
	Totals() proto.Totals
	StateHash() (index, hash uint64)
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
	OnAsk(subject string, answer func(question []byte) ([]byte, error))
	AskMember(ctx context.Context, name, subject string, question []byte) ([]byte, error)

	AddMember(ctx context.Context, name string) error
	RemoveMember(ctx context.Context, name string) error
	ReplaceMember(ctx context.Context, name string) error
	TransferLeadership(ctx context.Context, name string) error
	SetIntendedZones(ctx context.Context, zones int) error
	Finalize(ctx context.Context) error
}
