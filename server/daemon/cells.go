package daemon

import (
	"context"
	"net"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/internal/cell"
	"tercet.dev/tercet/server/internal/credentials"
	"tercet.dev/tercet/server/internal/readers"
	"tercet.dev/tercet/server/internal/schedule"
	"tercet.dev/tercet/server/region"
)

func (n *Node) openCells() (err error) {
	n.credentials = credentials.Open(n.Raft, n.cfg.Data, n.log.Named("auth"))
	n.onClose(n.credentials.Close)
	n.cells, err = cell.New(cell.Options{
		Node: n.Raft, Logger: n.log.Named("cell"), Registerer: n.registry, Dir: n.cfg.Data, Await: n.cfg.AwaitCell, Shared: []string{region.ResidencyTable},
		Reload:    n.security.Tokens.Reload,
		Scheduled: func(ctx context.Context, topic string) (string, error) { return schedule.Of(ctx, n.Raft, topic) },
	})
	if err == nil {
		n.linked.Store(n.cells)
		n.background(n.cells.Run)
		n.background(func(ctx context.Context) {
			n.security.Tokens.Follow(ctx, n.cells.Tokens(), n.credentials, n.log.Named("auth"))
		})
	}
	return err
}

// serveLink handles a connection that another cell has made to the peer port.
func (n *Node) serveLink(ctx context.Context, conn net.Conn) {
	if cells := n.linked.Load(); cells != nil {
		cells.ServeLink(ctx, conn)
	}
	_ = conn.Close()
}

// valkeyBackend is the node itself, since the keyspace is in one cell.
type valkeyBackend struct {
	*raft.Node
	cells *cell.Router
	largeMemory
	access.Store
	keyread.Direct
	*readers.Table
}

var _ compat.Host = valkeyBackend{}

func (n *Node) valkeyBackend() valkeyBackend {
	return valkeyBackend{n.Raft, n.cells, n.large, n.credentials, keyread.Direct{}, &n.readers}
}

// RefuseValkey returns an error if the keyspace is in another cell.
func (b valkeyBackend) RefuseValkey() error { return b.cells.RefuseValkey() }

// Query is raft.Node.Query, except that an XREAD keeps its topics in this cell.
func (b valkeyBackend) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	b.cells.NoteStreamRead(ctx, &q)
	return b.Node.Query(ctx, q)
}
