package rebuild

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/divergence"
	"tercet.dev/tercet/raft/internal/logstore"
	"tercet.dev/tercet/raft/internal/replica"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal"
)

const (
	// Patience is how long a repair waits for the other nodes. After an outage of the whole cluster they may start later than this one.
	Patience = time.Minute
	// retryEvery is the pause between two attempts.
	retryEvery = 250 * time.Millisecond
	// downloadsMax is the number of snapshots that one repair tries to install.
	downloadsMax = 6
)

// Peer is what a running member of the node's cluster reports.
type Peer struct {
	ID   proto.NodeID
	Addr string
	// Members is its latest configuration, and Leader the leader that it knows, if any.
	Members map[proto.NodeID]string
	Leader  proto.NodeID
	// Voters are the voters among Members, or all of them if its release does not say.
	Voters []proto.NodeID
	// History describes its committed entries.
	History []divergence.Point
	// Lists is set if its applied, and so committed, configuration has this node.
	Lists bool
}

// Cluster is how a node that does not run Raft reaches the others.
type Cluster interface {
	// Survey returns the members that respond. It returns ErrAlone if the node knows of none.
	Survey(ctx context.Context) ([]Peer, error)
	// Call sends a request with the subject Subject.
	Call(ctx context.Context, to Peer, body []byte) ([]byte, error)
	// Replace asks the leader to remove this node's incarnation and to invite its name.
	Replace(ctx context.Context, leader Peer) error
}

// Options configure Run. All fields are required.
type Options struct {
	Dir     *datadir.Dir
	Cluster Cluster
	// WAL and Store are the options that the node opens its log and store with.
	WAL   wal.Options
	Store engine.Options
	// Checkpoint returns the last entry of the stopped node's store, or zero if that does not open.
	Checkpoint func() divergence.Point
	Patience   time.Duration
	Logger     hclog.Logger
}

// repair is one run of a plan.
type repair struct {
	Options
	plan *Plan
	// wal is open while the store is being rebuilt.
	wal *wal.WAL
	// history describes the committed entries, as far as the intact files show them.
	history   []divergence.Point
	deadline  time.Time
	downloads int
	// checked is set once checkRejoin has passed.
	checked bool
	// tablesIntact is set if only the log is known to be damaged.
	tablesIntact bool
}

// waitError is an obstacle that may pass.
type waitError struct{ error }

// Is hides the cause, apart from errNoQuorum, so that damage on another node is not taken for this one's.
func (e waitError) Is(target error) bool {
	return target == repairlog.ErrWaiting || target == errNoQuorum && errors.Is(e.error, errNoQuorum)
}

// ErrAlone is the error of a Survey by a node that has nobody to ask.
var ErrAlone = errors.New("this node knows of no other member")

// errNoQuorum delays the repair of a log.
var errNoQuorum = errors.New("the other members have no quorum without this node")

// errDiverged ends a repair that would replace committed entries that another member lacks.
var errDiverged = errors.New("this node has diverged")

// Run carries out a plan. If it cannot, it leaves the log and the store where they are and returns a *datadir.StartError with the reason.
func Run(ctx context.Context, o Options, p *Plan) error {
	r := &repair{Options: o, plan: p, tablesIntact: p.Kind == repairlog.Log, deadline: time.Now().Add(o.Patience)}
	o.Logger.Warn("repairing damage", "kind", p.Kind, "damage", p.Detail)
	r.recorded(o.Dir.Repairs.BeginRebuild(p.Detail))
	err := r.prepare(ctx)
	if r.wal != nil {
		err = errors.Join(err, r.wal.Close())
	}
	switch {
	case err == nil:
		if err := p.commit(o.Dir); err != nil {
			return fmt.Errorf("completing the repair: %w", err)
		}
		o.Logger.Warn("repaired damage; the old store is in "+p.aside(o.Dir, datadir.StoreDirName), "kind", p.Kind, "source", p.Source)
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("repairing damage: %w", context.Cause(ctx))
	case !p.Requested:
		// The repair failed, so delete its plan. The next start then opens the old files again, and can serve whatever is intact.
		err = errors.Join(err, discard(o.Dir))
	}
	r.recorded(o.Dir.Repairs.FailRebuild(err))
	what := "store"
	if p.Kind == repairlog.Log {
		what = "write-ahead log"
	}
	remedy := "start this node again to retry; or " + datadir.ReplaceRemedy(o.Dir.Identity.Name)
	switch {
	case errors.Is(err, errDiverged):
		remedy = datadir.DivergedRemedy
	case errors.Is(err, ErrAlone):
		remedy = "in a cluster of one, keep this directory and restore a backup into another with: tercet backup restore; " +
			"otherwise give this node --peers or --join; or " + datadir.ReplaceRemedy(o.Dir.Identity.Name)
	case errors.Is(err, errNoQuorum):
		remedy = "start the other nodes, and this one again; if only one node has an intact log, stop all nodes, " +
			"keep their directories, and run on that one: tercet cluster recover --data DIR"
	}
	return &datadir.StartError{Kind: datadir.ErrDamaged, Cause: err, Message: fmt.Sprintf("the %s is damaged (%s) and was not repaired", what, p.Detail),
		Remedy: remedy}
}

// recorded takes the result of a write to the journal, which the repair does not need.
func (r *repair) recorded(err error) {
	if err != nil {
		r.Logger.Warn("cannot record the state of the repair", "error", err)
	}
}

// prepare takes the repair up to its commit point.
func (r *repair) prepare(ctx context.Context) error {
	if err := r.checkNode(); err != nil {
		return err
	}
	if r.plan.Kind == repairlog.Store && !r.plan.Requested {
		if err := r.openLog(); err != nil {
			return err
		}
	}
	if err := r.loadHistory(); err != nil {
		return err
	}
	for logged := ""; ; {
		peers, err := r.Cluster.Survey(ctx)
		if err != nil {
			return err
		}
		for _, p := range peers {
			if err := divergence.Fork(r.history, p.History); err != nil {
				return fmt.Errorf("%w from %s: %w", errDiverged, datadir.NameOf(p.ID), err)
			}
		}
		if r.wal == nil || r.plan.Requested {
			err = r.leave(ctx, peers)
		} else {
			err = r.rebuildStore(ctx, peers)
		}
		if _, wait := errors.AsType[waitError](err); !wait || time.Now().After(r.deadline) {
			return err
		}
		if err.Error() != logged {
			logged = err.Error()
			r.Logger.Warn("the repair is waiting", "reason", err)
			r.recorded(r.Dir.Repairs.FailRebuild(err))
		}
		if !syncutil.Sleep(ctx, retryEvery) {
			return err
		}
	}
}

// openLog opens the log for a rebuild of the store. If the log is damaged too, it changes the plan.
func (r *repair) openLog() error {
	w, err := wal.Open(r.WAL)
	if err == nil {
		if err = CheckLog(r.Dir, w.Shard(r.Store.Shard)); err == nil {
			r.wal = w
			return nil
		}
		err = errors.Join(err, w.Close())
	}
	if p := Diagnose(r.Dir, err); p != nil {
		r.plan.Repair = p.Repair
		return nil
	}
	return err
}

// logStore opens the log store without reading any entry.
func (r *repair) logStore() (*logstore.Store, error) {
	return logstore.Open(logstore.Options{WAL: r.wal, Shard: r.wal.Shard(r.Store.Shard), Applied: math.MaxInt64})
}

// loadHistory reads what the node has committed from its log or, if that is damaged, its store.
func (r *repair) loadHistory() error {
	if r.wal == nil {
		r.history = []divergence.Point{r.Checkpoint()}
		r.tablesIntact = r.tablesIntact && r.history[0].Index > 0
		return nil
	}
	log, err := r.logStore()
	if err != nil {
		return err
	}
	defer log.Close()
	r.history, err = replica.LoggedPoints(log, r.wal.Shard(r.Store.Shard).Committed())
	return err
}

// CheckLog reports the loss of a member's whole log, which opens like a new one, as corruption.
func CheckLog(d *datadir.Dir, s *wal.Shard) error {
	if d.Identity.Cluster == "" || logstore.HasTerm(s) {
		return nil
	}
	return &wal.CorruptionError{File: d.Join(datadir.WALDirName), Reason: "its segments are missing", Remedy: wal.Remedy}
}

// rebuildStore installs a peer's snapshot in the staging directory. It tries the leader first, whose state is the newest.
func (r *repair) rebuildStore(ctx context.Context, peers []Peer) error {
	if len(peers) == 0 {
		return waitError{errors.New("no other member is running")}
	}
	if i := slices.IndexFunc(peers, func(p Peer) bool { return p.ID == p.Leader }); i > 0 {
		peers[0], peers[i] = peers[i], peers[0]
	}
	var reasons []string
	for _, p := range peers {
		err := r.download(ctx, p)
		if err == nil {
			r.plan.Source = datadir.NameOf(p.ID)
			return nil
		}
		if _, local := errors.AsType[*fs.PathError](err); local && !errors.Is(err, fs.ErrNotExist) || r.wal.Err() != nil {
			return err // this node's disk failed
		}
		reasons = append(reasons, fmt.Sprintf("%s: %v", datadir.NameOf(p.ID), err))
	}
	err := fmt.Errorf("no member supplied a snapshot: %s", strings.Join(reasons, "; "))
	if r.downloads >= downloadsMax {
		return err
	}
	return waitError{err}
}

// openExport has a peer verify and export its snapshot. The caller closes the export.
func (r *repair) openExport(ctx context.Context, from Peer, q request) (download, error) {
	d := download{call: func(q request) ([]byte, error) {
		body, err := json.Marshal(q)
		if err != nil {
			return nil, err
		}
		return r.Cluster.Call(ctx, from, body)
	}}
	q.Rows = true
	raw, err := d.call(q)
	if err == nil {
		err = json.Unmarshal(raw, &d.offer)
	}
	return d, err
}

// download installs one peer's snapshot in the staging directory, and raises this node's term to the peer's.
func (r *repair) download(ctx context.Context, from Peer) error {
	if _, member := from.Members[r.Dir.Identity.ID()]; !member {
		return errors.New("it does not list this node as a member")
	}
	shard := r.wal.Shard(r.Store.Shard)
	log, err := r.logStore()
	if err != nil {
		return err
	}
	defer log.Close()
	term, err := log.GetUint64(replica.CurrentTerm)
	if err != nil {
		return err
	}
	d, err := r.openExport(ctx, from, request{LogFirst: shard.First(), Term: term})
	if err != nil {
		return err
	}
	defer func() { _, _ = d.call(request{Export: d.Export, Close: true}) }() // otherwise the export expires
	store := r.Store
	store.Dir = r.plan.staging(r.Dir)
	if err := os.RemoveAll(store.Dir); err != nil {
		return err
	}
	if err := r.checkRoom(r.roomFor(&d.offer), 0); err != nil {
		return err
	}
	r.downloads++
	if r.downloads > 1 {
		r.recorded(r.Dir.Repairs.BeginRebuild(r.plan.Detail))
	}
	defer func() { r.deadline = time.Now().Add(r.Patience) }()
	if err := replica.CreateStore(store, r.wal, &d.Meta, &d, d.origin(append([]string{r.Store.Dir}, Donors(r.Dir)...))); err != nil {
		return err
	}
	return log.SetUint64(replica.CurrentTerm, max(term, d.Term))
}

// leave has the other members remove this node's incarnation. Once they have, it puts the new identity in the plan.
func (r *repair) leave(ctx context.Context, peers []Peer) error {
	self := r.Dir.Identity.ID()
	leader, err := quorumWithout(self, peers)
	if err != nil {
		return waitError{err}
	}
	if _, member := leader.Members[self]; member {
		if err := r.checkVoters(leader); err != nil {
			return waitError{err}
		}
		if !r.checked {
			if _, err := r.checkRejoin(ctx, peers); err != nil {
				return waitError{err}
			}
			// The check may have taken long, so the request needs a new survey.
			r.checked, r.deadline = true, time.Now().Add(r.Patience)
			return waitError{errors.New("the quorum must be confirmed")}
		}
		if !r.plan.Requested {
			r.plan.Requested = true
			if err := r.plan.Save(r.Dir); err != nil {
				return err
			}
			r.deadline = time.Now().Add(r.Patience)
		}
		if err := r.Cluster.Replace(ctx, leader); err != nil {
			return waitError{fmt.Errorf("the leader did not remove this node's incarnation: %w", err)}
		}
		return waitError{errors.New("the other members have not confirmed the removal of this node's incarnation")}
	}
	if leader.Lists {
		return waitError{errors.New("the removal of this node's incarnation is not committed")}
	}
	replaced := slices.ContainsFunc(slices.Collect(maps.Keys(leader.Members)), func(id proto.NodeID) bool { return datadir.NameOf(id) == r.Dir.Identity.Name })
	if !r.plan.Requested || replaced {
		return errors.New("this node was removed from the cluster")
	}
	next := r.Dir.Identity.Successor(slices.Sorted(maps.Values(leader.Members)))
	r.plan.Identity, r.plan.Source = &next, datadir.NameOf(leader.ID)
	return nil
}

// quorumWithout returns the leader, provided that a majority of its voters other than self follow it and agree with it on whether self
// is a member.
func quorumWithout(self proto.NodeID, peers []Peer) (Peer, error) {
	for _, leader := range peers {
		if leader.ID != leader.Leader {
			continue
		}
		others, agree := len(leader.Voters), 0
		_, listed := leader.Members[self]
		if slices.Contains(leader.Voters, self) {
			others--
		}
		for _, p := range peers {
			votes := slices.Contains(leader.Voters, p.ID)
			if _, lists := p.Members[self]; votes && p.Leader == leader.ID && lists == listed {
				agree++
			}
		}
		if agree > others/2 {
			return leader, nil
		}
	}
	running := []string{"none"}
	for i, p := range peers {
		running = append(running[:i], datadir.NameOf(p.ID))
	}
	return Peer{}, fmt.Errorf("%w, so it may hold the only other copy of acknowledged data (running: %s)",
		errNoQuorum, strings.Join(running, ", "))
}
