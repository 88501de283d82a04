package network

import (
	"context"
	"strconv"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// convergeTimeout bounds one attempt to bring a topic up to date, which may include an election.
const convergeTimeout = 10 * time.Second

// Converged reports whether this cell is known to have reached a route's desired state.
func (n *Network) Converged(r *route.Route) bool {
	if r.Desired == nil {
		return true
	}
	version, known := n.converged.Load(r.Topic)
	return known && version.(uint64) >= r.Version
}

// Converge brings this cell to a route's desired state and epoch. An error means that the caller's own
// command must not run.
func (n *Network) Converge(ctx context.Context, r *route.Route) error {
	if n.Converged(r) {
		return nil
	}
	done := n.flights.DoChan(r.Topic+" "+strconv.FormatUint(r.Version, 10), func() (any, error) {
		ctx, cancel := context.WithTimeout(context.Background(), convergeTimeout)
		defer cancel()
		// The route is stored first, so that a restored root finds every version that a cell has applied.
		err := n.storeRoute(ctx, r)
		if err == nil {
			err = n.ApplyRoute(ctx, r)
		}
		if err == nil {
			n.converged.Store(r.Topic, r.Version)
		}
		return nil, err
	})
	var err error
	select {
	case result := <-done:
		err = result.Err
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return errs.New(errs.CellUnavailable, "cell %d cannot apply the topic's configuration: %s",
			n.View().Self, errs.From(err).Text()).With(err)
	}
	return nil
}

// ApplyRoute has this cell's engine apply what it lacks of a route's desired state.
func (n *Network) ApplyRoute(ctx context.Context, r *route.Route) error {
	v, want := n.View(), r.Desired
	have, sealed, err := sealRecord(n.node.StaleQuery, r.Topic)
	switch {
	case err != nil:
		return err
	case !sealed && !r.Holds(v.Self) && v.Self != route.Root:
		return nil
	case have.Number >= want.Version && (have.Epoch >= r.Epoch || have.Free()):
		return nil
	}
	plan := seal.Plan{Mode: want.Mode, Deleted: want.Released}
	if self := v.Member(v.Self); self != nil && v.clusterID != "" {
		plan.Restored = v.Is(Detached) || self.State == wire.CellJoining
		if self.Returned {
			want = want.Clone()
			want.Released = 0 // the root cannot have released the route of a cell that it did not know
		}
	}
	plan.Steps = want.Steps(r.Topic, v.Self, have.Number)
	if v.Self == route.Root && plan.Mode == seal.Released {
		plan.Mode = seal.Open
	}
	command := seal.Command{Op: seal.Converge, Topic: r.Topic, Epoch: r.Epoch, Number: want.Version, Inner: plan.Encode()}
	_, err = n.Apply(ctx, v.Self, command.Encode())
	if now, _, _ := sealRecord(n.node.StaleQuery, r.Topic); now.Number == want.Version && now.Refused != errs.OK {
		n.log.Error("a setting of a topic or group was refused in this cell", "topic", r.Topic, "code", now.Refused)
	}
	return err
}

// RootSeal returns the root's seal of a topic, which is all that remains of a freed route.
func (n *Network) RootSeal(ctx context.Context, topic string) (seal.Record, error) {
	s, _, err := sealRecord(n.Reader(ctx, route.Root), topic)
	return s, err
}

func sealRecord(query reader, topic string) (_ seal.Record, found bool, _ error) {
	rows, err := documents.Read(query, seal.Table, topic)
	if len(rows) == 0 {
		return seal.Record{}, false, err
	}
	return seal.DecodeRecord(rows[0].Value), true, nil
}

var askRoute = Subject[*route.Route, errs.Code]{Name: "route", Repeatable: true}

// Offer has a cell store a route that has a desired state, and converge on it. The code is that of a
// setting which its engine has refused.
func (n *Network) Offer(ctx context.Context, cell route.Cell, r *route.Route) (errs.Code, error) {
	if cell == n.View().Self {
		return n.serveRoute(ctx, r.Clone())
	}
	code, err := askRoute.Ask(ctx, n, cell, r.Since(r.Version-1))
	if errs.CodeOf(err) == errBehind {
		return askRoute.Ask(ctx, n, cell, r)
	}
	return code, err
}

func (n *Network) serveRoute(ctx context.Context, r *route.Route) (errs.Code, error) {
	if r == nil || r.Desired == nil {
		return 0, errs.Of(errs.BadRequest)
	}
	if s, _, _ := sealRecord(n.node.StaleQuery, r.Topic); s.Free() && s.Number > r.Version {
		return errs.OK, nil // the route has been released since
	}
	if known := n.View().Route(r.Topic); !r.Desired.Complete(known.Desired) {
		if known.Version <= r.Version {
			return 0, errs.Of(errBehind)
		}
		return errs.OK, n.Converge(ctx, known)
	}
	n.Learn(r)
	if err := n.Converge(ctx, r); err != nil || !r.Holds(n.View().Self) {
		return 0, err
	}
	s, _, err := sealRecord(func(q proto.Query) (proto.Answer, error) { return n.node.Query(ctx, q) }, r.Topic)
	if s.Number != r.Version {
		return errs.OK, err
	}
	return s.Refused, err
}

// ProposeBy is Propose for a publish or receive that was routed by r. The cell first converges on that
// version or a later one.
func (n *Network) ProposeBy(ctx context.Context, r *route.Route, cell route.Cell, p raft.Proposal) (raft.Reply, error) {
	if r.Desired == nil {
		return n.Propose(ctx, cell, p)
	}
	if cell == n.View().Self {
		if err := n.Converge(ctx, r); err != nil {
			return raft.Reply{}, err
		}
		return n.Propose(ctx, cell, p)
	}
	reply, err := n.forward(ctx, cell, p, r)
	if errs.CodeOf(err) == errBehind {
		if _, err = n.Offer(ctx, cell, r); err != nil {
			return raft.Reply{}, Unavailable(cell).With(err)
		}
		reply, err = n.forward(ctx, cell, p, r)
	}
	if code := errs.CodeOf(err); code == errBehind || code == errs.Moved {
		return raft.Reply{Code: errs.Moved}, nil
	}
	return reply, err
}

// errBehind is the code with which a cell asks for the whole route.
const errBehind = errs.KeyChanged

// admitRouted compares the route of another cell's command with this node's, and converges on it.
func (n *Network) admitRouted(ctx context.Context, topic string, version, epoch uint64) error {
	switch r := n.View().Route(topic); {
	case r.Version < version:
		return errs.Of(errBehind)
	case r.Epoch > epoch: // a receive would miss the messages of a new holder
		if err := n.storeRoute(ctx, r); err != nil {
			return Unavailable(n.View().Self).With(err)
		}
		return errs.Of(errs.Moved)
	default:
		return n.Converge(ctx, r)
	}
}
