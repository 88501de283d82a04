package network

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// Phase is how far a cluster has come in joining or leaving an installation. Each value is one bit, so that they form sets.
type Phase uint16

// The phases.
const (
	Unknown      Phase = 1 << iota // no cells are stored, but the node may lag
	Single                         // in no installation
	Awaiting                       // started with --await-cell, and not added yet
	Unidentified                   // a cell, but the node has not learned its cluster ID yet
	DetachedCell                   // restored or recovered, and not added again
	DetachedRoot
	JoiningCell // added, and still copying the configuration
	JoiningRoot
	Active
	Retired // removed or replaced

	Detached = DetachedCell | DetachedRoot
	Serving  = Unknown | Single | Active
	linked   = JoiningCell | JoiningRoot | Active // connected to the other cells
	// InInstallation are the phases in which the view has cells.
	InInstallation = ^(Unknown | Single | Awaiting)
)

// phase computes Phase from the rest of the view.
func (v *View) phase() Phase {
	detached, joining := DetachedCell, JoiningCell
	if v.Self == route.Root {
		detached, joining = DetachedRoot, JoiningRoot
	}
	switch {
	case v.record == nil && v.await:
		return Awaiting
	case v.record == nil && v.Loaded:
		return Single
	case v.record == nil:
		return Unknown
	case v.clusterID == "":
		return Unidentified
	case v.clusterID == v.retiredID || v.record.Replaced(v.clusterID) || v.record.State == Removed:
		return Retired
	case v.clusterID != v.record.ClusterID:
		return detached
	case v.record.State == wire.CellJoining:
		return joining
	}
	return Active
}

// Is reports whether the cluster's phase is in a set.
func (v *View) Is(set Phase) bool { return v.Phase&set != 0 }

// A Need is something that a node may do only in some phases.
type Need uint8

// The needs.
const (
	Serve        Need = iota // serve messages, and change topics and groups
	Push                     // deliver to subscriptions
	Authenticate             // check a client's token
	UseOwnCell               // read this cell, or write its documents, for a client
	UseOtherCell             // the same in another cell
	ChangeShared             // change a shared table, or create a credential
	ConfirmCopy              // report that a copied table is in force
	Forward                  // send a request to another cell
)

// A condition is a transient state of the node, for which a request waits.
type condition uint8

const (
	contacted condition = 1 << iota // it has tried every other node since it started or was suspended
	caughtUp                        // as of the last heartbeat, the latest shared tables are in force
	reloaded                        // the same, as of now
	quorum                          // it follows its cell's log
)

var rules = [...]struct {
	refusedIn Phase
	waitsFor  condition
}{
	Serve:        {^Serving, contacted}, // any other node may know that this cluster has been replaced
	Push:         {^Serving, contacted | caughtUp},
	Authenticate: {Unidentified, contacted | caughtUp},
	UseOwnCell:   {Retired, 0},                                   // it gets no more revocations
	UseOtherCell: {^Serving, 0},                                  // it may still have the tokens of its backup
	ChangeShared: {Unidentified | DetachedRoot | JoiningRoot, 0}, // another cell's later copy would overwrite the change
	ConfirmCopy:  {0, reloaded},
	Forward:      {0, quorum}, // its tokens and routes may otherwise be of any age
}

// waitsFor returns the conditions of a need in this phase.
func (s Phase) waitsFor(need Need) condition {
	if s&linked == 0 {
		return rules[need].waitsFor &^ (contacted | caughtUp)
	}
	return rules[need].waitsFor
}

// refusal returns why the cluster's phase rules out a need, or nil.
func (v *View) refusal(need Need) error {
	if !v.Is(rules[need].refusedIn) {
		return nil
	}
	var e *errs.Error
	switch v.Phase {
	case Unidentified:
		return errs.New(errs.NoLeader, "this node does not know its cluster's ID yet")
	case Awaiting:
		e = errs.New(errs.CellUnavailable, "this cluster was started with --await-cell, and has not been added as a cell yet")
		e.Hint = "run tercet cell add URL --server FIRST-CELL, with the URL of one of its nodes"
	case DetachedCell, DetachedRoot:
		e = errs.New(errs.CellUnavailable, "cell %d has been restored or recovered, and serves no messages until it is added again", v.Self)
		e.Hint = "run tercet cell add URL --server FIRST-CELL, with the URL of one of its nodes"
	case JoiningRoot:
		e = errs.New(errs.CellUnavailable, "the first cell has been restored, and serves no messages until it has read the configuration of all other cells")
		e.Hint = "start or add the other cells, or remove those that are lost"
	case JoiningCell:
		e = errs.New(errs.CellUnavailable, "cell %d is still being added", v.Self)
		e.Hint = "if adding it has failed, repeat: tercet cell add URL --server FIRST-CELL"
	default:
		e = errs.New(errs.CellUnavailable, "this cluster was cell %d, and has been removed or replaced", v.Self)
		e.Hint = "use a node of another cell; tercet cluster recover --standalone gives access to what this one stores"
	}
	if need == ChangeShared {
		e.Message = "the first cell has been restored, and takes this change only once it has read the configuration of all other cells"
	}
	return e
}

const (
	// contactMax is how long a request waits for the condition contacted. It covers a dial that times out.
	contactMax = 5 * time.Second
	// catchUpMax is how long it waits for its cell to copy a table, or to elect a leader.
	catchUpMax    = 3 * time.Second
	conditionPoll = 10 * time.Millisecond
	// readyFor is how long a node's readiness is cached. Noticing the loss of a leader takes far longer.
	readyFor = 20 * time.Millisecond
)

// Allows waits for the conditions of a need, and returns nil if the cluster's phase allows it.
func (n *Network) Allows(ctx context.Context, need Need) error {
	if n.View().Is(Unidentified) {
		n.followClusterID() // the node may be ready before the next tick
	}
	for c := contacted; c <= rules[need].waitsFor; c <<= 1 {
		for waited := time.Duration(0); n.View().Phase.waitsFor(need)&c != 0; waited += conditionPoll {
			timeout, err := n.check(c)
			if err == nil {
				break
			}
			if waited >= timeout || !syncutil.Sleep(ctx, conditionPoll) {
				return err
			}
		}
	}
	return n.View().refusal(need)
}

// check returns an error while a condition is unmet, and how long to wait for it.
func (n *Network) check(c condition) (timeout time.Duration, _ error) {
	switch {
	case c == quorum:
		return catchUpMax, n.quorumErr()
	case c == contacted && int64(n.uptime()) > n.informedUntil.Load():
		return contactMax, errs.New(errs.CellUnavailable, "this node has started or resumed, and is still contacting the other cells")
	case (c == reloaded || c == caughtUp && n.copies.behind.Load()) && !n.copies.current():
		if err := n.quorumErr(); err != nil {
			return 0, err
		}
		return catchUpMax, errs.New(errs.CellUnavailable, "cell %d has not applied the latest tokens and subscriptions yet", n.View().Self)
	}
	return 0, nil
}

// uptime is a monotonic clock whose readings fit an atomic integer.
func (n *Network) uptime() time.Duration { return time.Since(n.started) }

// HasQuorum reports whether this node follows its cell's log.
func (n *Network) HasQuorum() bool { return n.quorumErr() == nil }

func (n *Network) quorumErr() error {
	if err := n.ready(); errs.CodeOf(err) != errs.Draining {
		return err
	}
	return nil
}

// ready is raft.Node.Ready, whose success is cached because it waits for the entry that is being applied.
func (n *Network) ready() error {
	now := n.uptime()
	if int64(now) < n.readyUntil.Load() {
		return nil
	}
	err := n.node.Ready()
	if err == nil {
		n.readyUntil.Store(int64(now + readyFor))
	}
	return err
}
