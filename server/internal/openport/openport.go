// Package openport finds the nodes whose Valkey port needs no login. Such a port serves every topic, whatever tokens exist.
package openport

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"time"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// The subjects of raft.Node.OnAsk.
const (
	// subjectPort asks a member whether its own port is open.
	subjectPort = "valkey-port-open"
	// subjectCell runs Finder.inCell for another cell.
	subjectCell = "valkey-ports-open"
)

// askTimeout is how long a member has to answer for its port.
const askTimeout = time.Second

// A Finder belongs to one node.
type Finder struct {
	node     *raft.Node
	askCells func(ctx context.Context, subject string, question []byte) map[int][]byte
}

// New returns the finder of a node. askCells is cell.Router.AskCells.
func New(node *raft.Node, askCells func(context.Context, string, []byte) map[int][]byte) *Finder {
	f := &Finder{node, askCells}
	node.OnAsk(subjectCell, func([]byte) ([]byte, error) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*askTimeout)
		defer cancel()
		addrs, err := f.inCell(ctx)
		if err != nil {
			return nil, err
		}
		return json.Marshal(addrs)
	})
	return f
}

// Serve lets the members ask about this node's port.
func (f *Finder) Serve(port *compat.Server) {
	f.node.OnAsk(subjectPort, func([]byte) ([]byte, error) { return strconv.AppendBool(nil, port.Passwordless()), nil })
}

// Find returns the addresses of the open ports. With cells, only the first one's serve data.
func (f *Finder) Find(ctx context.Context) (addrs []string, _ error) {
	cells := f.askCells(ctx, subjectCell, nil)
	if cells == nil {
		return f.inCell(ctx)
	}
	if json.Unmarshal(cells[int(route.Root)], &addrs) != nil {
		return nil, errs.New(errs.CellUnavailable, "the first cell did not say whether its Valkey ports need a login")
	}
	return addrs, nil
}

// inCell asks each member, since it may have an ACL file or require certificates. For one that does not answer, the
// replicated user default decides.
func (f *Finder) inCell(ctx context.Context) (addrs []string, _ error) {
	members := slices.DeleteFunc(slices.Clone(f.node.Status().Nodes), func(m raft.NodeStatus) bool { return m.Valkey == "" })
	open, failures := network.Each(members, func(m raft.NodeStatus) (bool, error) {
		ask, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()
		if answer, err := f.node.AskMember(ask, m.ID, subjectPort, nil); err == nil {
			return strconv.ParseBool(string(answer))
		}
		return compat.DefaultUserIsOpen(ctx, f.node)
	})
	for i, m := range members {
		if failures[i] != nil {
			return nil, failures[i]
		}
		if open[i] {
			addrs = append(addrs, m.Valkey)
		}
	}
	return addrs, nil
}
