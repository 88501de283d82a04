package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/peer"
)

// A follower asks the leader for a read index:
//
//	request   the follower's term | for a long poll, the index that it has applied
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
	// overdue is the same for AwaitReported.
	overdue atomic.Uint64
	// unsupported is a term whose leader runs a release without read indexes.
	unsupported atomic.Uint64
}

// servedByFollowers reports whether a query needs only the replicated state and the leader's time.
// XINFO does not qualify, because only the leader knows of a consumer's empty polls.
func servedByFollowers(q *proto.Query) bool {
	switch q.Kind {
	case proto.QueryCall, proto.QueryString, proto.QueryKeys, proto.QueryScan, proto.QueryDBSize,
		proto.QueryRandomKey, proto.QueryStreamRange, proto.QueryStreamRead, proto.QueryStreamLen,
		proto.QueryPending, proto.QueryPendingRange, proto.QueryStreamRest:
		return q.Wait == 0
	default:
		return false
	}
}

// ReadAsFollower performs a linearizable read of this node's state. Unless served is set, the caller
// must forward the read to the leader.
func (r *Replica) ReadAsFollower(ctx context.Context, q *proto.Query) (a proto.Answer, served bool, err error) {
	f := &r.following
	if !servedByFollowers(q) || !f.awaitReadIndex(ctx) {
		return a, false, nil
	}
	switch a, err = r.queryAt(ctx, q, f.now.Load()); errs.CodeOf(err) {
	case errs.OK:
		// Only the leader knows whether a write that precedes the expiry is still under way.
		return a, a.Lapsed == 0, nil
	case errs.TopicNotFound, errs.WrongType, errs.ReplyTooLarge:
		return a, true, err
	default: // this node's copy may be unreadable
		return a, false, nil
	}
}

// awaitReadIndex reports whether this node has applied a read index that is valid for ctx.
func (f *followerReads) awaitReadIndex(ctx context.Context) bool {
	term := f.r.Raft.CurrentTerm()
	return f.unsupported.Load() != term && f.missed.Load() <= f.r.appliedIndex.Load() && f.rounds.await(ctx, term) == nil
}

// catchUp gets a read index from the leader and waits until this node has applied it.
func (f *followerReads) catchUp(ctx context.Context, _ time.Time) error {
	index, now, err := f.askCommit(ctx, 0)
	if err == nil && index > f.r.appliedIndex.Load() {
		ctx, cancel := context.WithTimeout(ctx, max(catchUpMax, f.r.cfg.Test.RaftTimeout))
		defer cancel()
		if f.r.WaitApplied(ctx, index) != nil {
			err = errLagging
		}
	}
	if err == nil {
		f.now.Store(now)
	} else if errors.Is(err, errLagging) {
		f.missed.Store(index)
	}
	return err
}

// askCommit gets the leader's commit index and time, and passes the index to this node's Raft. Unless
// after is 0, the leader first waits for a later index, and the result is no read index.
func (f *followerReads) askCommit(ctx context.Context, after uint64) (index uint64, now int64, _ error) {
	r := f.r
	term := r.Raft.CurrentTerm()
	addr, leader := r.Raft.LeaderWithID()
	if leader == "" || proto.NodeID(leader) == r.cfg.ID || f.unsupported.Load() == term {
		return 0, 0, hraft.ErrNotLeader
	}
	request := binary.AppendUvarint(nil, term)
	if after != 0 {
		request = binary.AppendUvarint(request, after)
	}
	response, err := r.cfg.AskReadIndex(ctx, proto.NodeID(leader), request)
	if remote, ok := errors.AsType[*peer.RemoteError](err); ok && remote.Code == peer.CodeFailed {
		f.unsupported.Store(term)
	}
	if err != nil {
		return 0, 0, err
	}
	in := codec.Reader{Rest: response}
	index, now = in.Uvarint(), in.Varint()
	switch r.horizon.LeaderCommitted(index); {
	case in.Failed:
		return 0, 0, hraft.ErrNotLeader
	case index <= r.appliedIndex.Load():
	case index > r.Raft.LastIndex():
		return index, now, errLagging
	case index > r.Raft.CommitIndex():
		r.trans.Load().Commit(leader, addr, term, index)
	}
	return index, now, nil
}

// ServeReadIndex returns the response to a follower's request for a read index.
func (r *Replica) ServeReadIndex(ctx context.Context, from proto.NodeID, request []byte) []byte {
	term, n := binary.Uvarint(request)
	if term == 0 || term != r.openTerm.Load() {
		return nil
	}
	// The follower was in this term after its reads arrived, and so is this node. If the two are a
	// majority, no later leader had been elected by then.
	voters := r.Voters()
	majority := len(voters) <= 3 && slices.Contains(voters, from) && slices.Contains(voters, r.cfg.ID)
	if after, _ := binary.Uvarint(request[n:]); after != 0 {
		ctx, cancel := context.WithTimeout(ctx, readTimeout/2)
		defer cancel()
		_ = r.WaitApplied(ctx, after+1) // the follower asks again
	} else if !majority && r.reads.await(ctx, term) != nil {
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
