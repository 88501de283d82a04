package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/peer"
)

// A follower asks the leader for a read index:
//
//	request   the follower's term
//	response  commit index | cluster time; empty unless the node leads in that term

// catchUpMax is how long reads wait for a follower to apply the read index. They are then forwarded.
const catchUpMax = 50 * time.Millisecond

var errLagging = errors.New("this node has not applied the leader's commit index")

// followerReads serves linearizable reads from a follower's own state (R16).
type followerReads struct {
	r      *Replica
	rounds *readRounds
	// now is the leader's cluster time as of the last read index that this node has applied.
	now atomic.Int64
	// missed is the last read index that this node did not reach in time. Until it has, it asks for
	// no other.
	missed atomic.Uint64
	// unsupported is a term whose leader runs a release without read indexes.
	unsupported atomic.Uint64
}

// servedByFollowers reports whether a query needs only the replicated state and the leader's time.
// XINFO does not qualify, because only the leader knows of a consumer's empty polls.
func servedByFollowers(q *engine.Query) bool {
	switch q.Kind {
	case engine.QueryCall, engine.QueryString, engine.QueryKeys, engine.QueryScan, engine.QueryDBSize,
		engine.QueryRandomKey, engine.QueryStreamRange, engine.QueryStreamRead, engine.QueryStreamLen,
		engine.QueryPending, engine.QueryPendingRange:
		return q.Wait == 0
	default:
		return false
	}
}

// ReadAsFollower performs a linearizable read of this node's state. Unless served is set, the caller
// must forward the read to the leader.
func (r *Replica) ReadAsFollower(ctx context.Context, q *engine.Query) (a engine.Answer, served bool, err error) {
	f, term := &r.following, r.Raft.CurrentTerm()
	if !servedByFollowers(q) || f.unsupported.Load() == term || f.missed.Load() > r.appliedIndex.Load() {
		return a, false, nil
	}
	if confirmed := f.rounds.await(ctx, term) == nil; !confirmed {
		return a, false, nil
	}
	switch a, err = r.queryAt(q, f.now.Load()); errs.CodeOf(err) {
	case errs.OK:
		// Only the leader knows whether a write that precedes the expiry is still under way.
		return a, a.Lapsed == 0, nil
	case errs.TopicNotFound, errs.WrongType, errs.ReplyTooLarge:
		return a, true, err
	default: // this node's copy may be unreadable
		return a, false, nil
	}
}

// catchUp gets a read index from the leader and waits until this node has applied it.
func (f *followerReads) catchUp(ctx context.Context, _ time.Time) error {
	r := f.r
	term := r.Raft.CurrentTerm()
	addr, leader := r.Raft.LeaderWithID()
	if leader == "" || engine.NodeID(leader) == r.cfg.ID {
		return hraft.ErrNotLeader
	}
	response, err := r.cfg.AskReadIndex(ctx, engine.NodeID(leader), binary.AppendUvarint(nil, term))
	if remote, ok := errors.AsType[*peer.RemoteError](err); ok && remote.Code == peer.CodeFailed {
		f.unsupported.Store(term)
	}
	if err != nil {
		return err
	}
	in := codec.Reader{Rest: response}
	index, now := in.Uvarint(), in.Varint()
	if in.Failed {
		return hraft.ErrNotLeader
	}
	if index > r.appliedIndex.Load() {
		if index > r.Raft.LastIndex() {
			f.missed.Store(index)
			return errLagging
		}
		if index > r.Raft.CommitIndex() {
			r.trans.Load().Commit(leader, addr, term, index)
		}
		ctx, cancel := context.WithTimeout(ctx, max(catchUpMax, r.cfg.Test.RaftTimeout))
		defer cancel()
		if r.WaitApplied(ctx, index) != nil {
			f.missed.Store(index)
			return errLagging
		}
	}
	f.now.Store(now)
	return nil
}

// ServeReadIndex returns the response to a follower's request for a read index.
func (r *Replica) ServeReadIndex(ctx context.Context, from engine.NodeID, request []byte) []byte {
	term, _ := binary.Uvarint(request)
	if term == 0 || term != r.openTerm.Load() {
		return nil
	}
	// The follower was in this term after its reads arrived, and so is this node. If the two are a
	// majority, no later leader had been elected by then.
	voters := r.Voters()
	majority := len(voters) <= 3 && slices.Contains(voters, from) && slices.Contains(voters, r.cfg.ID)
	if !majority && r.reads.await(ctx, term) != nil {
		return nil
	}
	now, index := r.Clock.Now().Cluster, r.Raft.CommitIndex()
	// The follower will commit its entry of this index and term, so the index must not come from a
	// later leader.
	if r.Raft.CurrentTerm() != term {
		return nil
	}
	return codec.AppendVarint(binary.AppendUvarint(nil, index), now)
}
