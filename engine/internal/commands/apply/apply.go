package apply

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/waiter"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/session"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/internal/errs"
)

// Entry applies the commands of one log entry and appends their results to results. The caller holds Mu exclusively. An error leaves the
// entry half applied, so the engine must stop.
func Entry(sh *shard.Shard, index, term uint64, entry []byte, results []proto.Result, fx *proto.Effects) (_ []proto.Result, err error) {
	defer sh.Store.RecoverPageFault(&err)
	r := proto.NewReader(entry)
	head, err := proto.ParseEntryHead(&r)
	if err != nil {
		return results, err
	}
	sh.Begin(index, term, entry, fx)
	defer sh.End()
	sh.Groups.Parking.ParkExpiring(head.Stamp.Cluster)
	sh.Store.RaiseStamp(head.Stamp)
	sh.CloseIdleSessions()
	sh.Connections.Expire(sh.Store.Stamp.Cluster)
	if len(sh.Uploads.ByID) > 0 {
		sh.Uploads.EndUploads(func(u *upload.Upload) bool { return u.Deadline <= sh.Store.Stamp.Cluster })
	}
	sh.Keyspace.ExpireKeys(sh.DropTopic)
	if sh.Store.Level < feature.Level4 {
		sh.Keyspace.SweepKeys()
	}
	if err := sh.Delays.PromoteDue(); err != nil {
		return results, err
	}
	sh.Groups.ExpireKeyBuckets()
	var it proto.EntryItem
	var in *session.Session
	for {
		ok, err := proto.NextItem(&r, &it)
		if err != nil {
			return results, err
		}
		if !ok {
			break
		}
		if it.Opened {
			in = sh.Sessions.ByID[it.Session]
			if in != nil {
				in.LastActive = sh.Store.Stamp.Cluster
				in.DropResultsBelow(it.Lowest)
			}
		}
		results = append(results, proto.Result{})
		res := &results[len(results)-1]
		if it.Session != 0 {
			// Look the session up again: it may have been opened earlier in this same entry.
			if in == nil || in.ID != it.Session {
				in = sh.Sessions.ByID[it.Session]
			}
			if in == nil || it.Number < in.Lowest {
				res.Code = errs.SessionClosed
				continue
			}
			if o := in.Find(it.Number); o != nil {
				*res = o.Result()
				res.Repeat = true
				continue
			}
			if !in.InWindow(it.Number) {
				res.Code = errs.Overloaded
				continue
			}
		}
		at := uint32(len(entry) - len(r.Rest) - len(it.Command))
		sh.Store.Session, sh.Store.Origin = it.Session, origin.Command{Session: uint64(it.Session), Number: it.Number}
		if it.Tagged {
			err = taggedCommand(sh, &it.Tag, it.Command, at, res)
		} else {
			err = clientCommand(sh, it.Command, at, res)
		}
		sh.Store.Origin = (origin.Command{})
		if err != nil {
			return results, err
		}
		if it.Session != 0 && !res.Parked {
			in.Record(it.Number, res)
		}
		sh.Groups.Pager.Trim()
	}
	// Delete expired keys only after the commands, and not while the leader holds back writes for a transaction (Fenced), so that a
	// transaction commits against the rows that the leader validated.
	if sh.Store.Level >= feature.Level4 && !sh.Fenced {
		sh.Keyspace.SweepKeys()
	}
	if !sh.Fenced {
		sh.Groups.ContinueCleanups()
	}
	sh.Groups.Sweep()
	if err := sh.Groups.Drops.Run(); err != nil {
		return results, err
	}
	if err := sh.WriteEntry(entry); err != nil {
		return results, err
	}
	sh.Store.Chain = ChainHash(sh.Store.Chain, index, entry)
	sh.Groups.Parking.ParkAhead()
	sh.Groups.Parking.ParkExpiring(sh.Store.Stamp.Cluster + sh.Advance)
	sh.Store.Stamp.Cluster += sh.Advance
	sh.Store.Stamp.Wall += sh.Advance
	if sh.Advance > 0 {
		for _, in := range sh.Sessions.ByID {
			in.LastActive += sh.Advance // a jump of the virtual clock must not make client sessions time out
		}
		sh.Connections.Postpone(sh.Advance)
	}
	sh.Groups.FoldNextGroup()
	sh.Groups.Large.Fold()
	sh.Groups.Recount()
	if err := waiter.ReportDeliverable(sh.Groups); err != nil {
		return results, err
	}
	sh.Store.StepSlotBudget()
	sh.Groups.Pager.Trim()
	sh.Store.LogBytes.Add(int64(len(entry)))
	sh.Keyspace.Measure()
	return results, nil
}

// ChainHash extends the running hash of the applied entries by one entry.
func ChainHash(chain, index uint64, entry []byte) uint64 {
	var head [24]byte
	binary.LittleEndian.PutUint64(head[0:], chain)
	binary.LittleEndian.PutUint64(head[8:], index)
	binary.LittleEndian.PutUint64(head[16:], xxhash.Sum64(entry))
	return xxhash.Sum64(head[:])
}

func applyInit(sh *shard.Shard, c *proto.Init, res *proto.Result) error {
	if c.ClusterID == "" {
		res.Code = errs.BadRequest
		return nil
	}
	if c.Level > feature.Max {
		return &proto.UnknownError{What: "feature level", Value: uint64(c.Level)}
	}
	switch {
	case sh.Store.ClusterID == "":
		sh.Store.ClusterID, sh.Store.Secret = c.ClusterID, slices.Clone(c.Secret)
		sh.SetLevel(c.Level)
	case c.ForceNew:
		sh.Store.ClusterID = c.ClusterID
		if len(c.Secret) > 0 {
			sh.Store.Secret = slices.Clone(c.Secret)
		}
		skipCounters(sh.Groups)
	}
	return nil
}

// skipCounters advances the counters after a forced recovery, so that numbers allocated by lost entries are not reused; an old receipt
// could otherwise match another message's lease. The lost log indexes are reused, so message positions within an entry now start at
// the next multiple of 2^24, which keeps new message IDs distinct from lost ones.
func skipCounters(gs *group.Set) {
	gs.Store.Incarnations += store.RecoverySkip
	gs.Store.SessionCount += store.RecoverySkip
	gs.SkipEpochs()
}

func applyOpenSession(sh *shard.Shard, c *proto.OpenSession, res *proto.Result) {
	if c.Node == "" {
		res.Code = errs.BadRequest
		return
	}
	for _, id := range order.SortedKeys(sh.Sessions.ByID) {
		in := sh.Sessions.ByID[id]
		if in.Node != c.Node {
			continue
		}
		if in.Nonce == c.Nonce {
			in.LastActive = sh.Store.Stamp.Cluster
			res.Session, res.Repeat = id, true
			continue
		}
		sh.CloseSession(id)
	}
	if res.Session != 0 {
		return
	}
	sh.Store.SessionCount++
	id := proto.SessionID(sh.Store.SessionCount)
	sh.Sessions.ByID[id] = &session.Session{ID: id, Node: c.Node, Nonce: c.Nonce, LastActive: sh.Store.Stamp.Cluster}
	res.Session = id
}

func applyShrink(sh *shard.Shard, c *proto.Shrink, res *proto.Result) {
	i := slices.Index(sh.Store.InSync.Nodes, c.Node)
	switch {
	case c.Epoch != sh.Store.InSync.Epoch:
		res.Code = errs.Conflict
	case i < 0:
	case len(sh.Store.InSync.Nodes) == 1:
		res.Code = errs.Precondition
	default:
		setInSync(sh.Store, slices.Delete(slices.Clone(sh.Store.InSync.Nodes), i, i+1))
	}
}

func applyExpand(sh *shard.Shard, c *proto.Expand, res *proto.Result) {
	switch {
	case c.Epoch != sh.Store.InSync.Epoch:
		res.Code = errs.Conflict
	case slices.Contains(sh.Store.InSync.Nodes, c.Node):
	case !slices.Contains(sh.Store.Members, proto.Member{ID: c.Node, Voter: true}):
		res.Code = errs.Precondition
	default:
		set := append(slices.Clone(sh.Store.InSync.Nodes), c.Node)
		slices.Sort(set)
		setInSync(sh.Store, set)
	}
}

func setInSync(st *store.Store, nodes []proto.NodeID) {
	st.InSync = proto.InSync{Epoch: st.InSync.Epoch + 1, Nodes: nodes}
	if st.Effects != nil {
		st.Effects.InSync = true
	}
}

func applyAdvance(sh *shard.Shard, c *proto.Advance, _ *proto.Result) {
	// The virtual clock's jump takes effect with the next log entry, so that all messages of an entry have the same timestamp.
	sh.Advance += c.By.Milliseconds()
}

func applySetDate(sh *shard.Shard, c *proto.SetDate, res *proto.Result) {
	if sh.Store.Level < feature.Level6 || c.Reset && sh.Store.Level < feature.Level7 {
		res.Code = errs.BadRequest
		return
	}
	sh.Store.SetDate(c)
	if c.Outage {
		sh.Keyspace.ExpireKeys(sh.DropTopic)
	}
}

func applyLevel(sh *shard.Shard, c *proto.Level, _ *proto.Result) error {
	if c.Level > feature.Max {
		return &proto.UnknownError{What: "feature level", Value: uint64(c.Level)}
	}
	if c.Level > sh.Store.Level {
		sh.SetLevel(c.Level)
	}
	return nil
}
