package engine

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// Apply applies a committed entry and appends one Result per command to results, in entry order. It must be called from one goroutine
// with increasing indexes; an entry at or below the applied index is skipped. The engine retains entry without copying it. An error is
// fatal: the node cannot follow the log and must halt.
func (e *Engine) Apply(index, term uint64, entry []byte, results []Result, fx *Effects) ([]Result, error) {
	if fx != nil {
		fx.reset()
	}
	if e.overfull.Load() {
		if _, err := e.Checkpoint(); err != nil {
			return results, err
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.Err(); err != nil {
		return results, err
	}
	if index <= e.index {
		return results, nil
	}
	results, err := e.apply(index, term, entry, results, fx)
	e.speculation.Load().invalidate(fx)
	if err != nil {
		err = fmt.Errorf("engine: applying entry %d: %w", index, err)
		e.fail(err)
		return results, err
	}
	if invariants && !e.seeLaterRows && e.beforeStore == nil {
		e.checkInvariants()
	}
	return results, nil
}

func (fx *Effects) reset() {
	fx.Deliverable, fx.Due = fx.Deliverable[:0], fx.Due[:0]
	fx.Appended, fx.Keys, fx.Documents = fx.Appended[:0], fx.Keys[:0], fx.Documents[:0]
	fx.Unused, fx.Flushed = fx.Unused[:0], 0
	fx.Topics, fx.InSync, fx.Configuration = false, false, false
}

func (e *Engine) apply(index, term uint64, entry []byte, results []Result, fx *Effects) (_ []Result, err error) {
	defer e.recoverPageFault(&err)
	r := newReader(entry)
	head, err := parseEntryHead(&r)
	if err != nil {
		return results, err
	}
	e.begin(index, term, entry, fx)
	defer e.end()
	e.raiseStamp(head.stamp)
	e.closeSilent()
	if len(e.uploads) > 0 {
		e.endUploads(func(u *upload) bool { return u.deadline <= e.stamp.Cluster })
	}
	e.expireKeys()
	if e.level < feature.Level4 {
		e.sweepKeys()
	}
	if err := e.mature(); err != nil {
		return results, err
	}
	var it entryItem
	var in *intake
	for {
		ok, err := nextItem(&r, &it)
		if err != nil {
			return results, err
		}
		if !ok {
			break
		}
		if it.opened {
			if in = e.intakes[it.intake]; in != nil {
				in.heard = e.stamp.Cluster
				in.settle(it.lowest)
			}
		}
		results = append(results, Result{})
		res := &results[len(results)-1]
		if it.intake != 0 {
			// Look the session up again: it may have been opened earlier in this same entry.
			if in == nil || in.id != it.intake {
				in = e.intakes[it.intake]
			}
			if in == nil || it.number < in.lowest {
				res.Code = errs.IntakeClosed
				continue
			}
			if o := in.find(it.number); o != nil {
				*res = o.result()
				res.Repeat = true
				continue
			}
			if !in.room(it.number) {
				res.Code = errs.Overloaded
				continue
			}
		}
		at := uint32(len(entry) - len(r.Rest) - len(it.command))
		e.intake = it.intake
		if err := e.clientCommand(it.command, at, res); err != nil {
			return results, err
		}
		if it.intake != 0 && !res.Parked {
			in.record(it.number, res)
		}
		e.pager.trim()
	}
	if e.level >= feature.Level4 && !e.fenced { // runs last, so that a transaction commits against the rows that the leader validated
		e.sweepKeys()
	}
	if err := e.dropDone(); err != nil {
		return results, err
	}
	if err := e.store(entry); err != nil {
		return results, err
	}
	e.chain = chainHash(e.chain, index, entry)
	e.stamp.Cluster += e.advance
	e.stamp.Wall += e.advance
	if e.advance > 0 {
		for _, in := range e.intakes {
			in.heard += e.advance // an artificial clock advance must not make sessions time out
		}
	}
	e.tidy()
	e.recount()
	if err := e.report(); err != nil {
		return results, err
	}
	e.pager.trim()
	e.logBytes.Add(int64(len(entry)))
	e.keyspaceState.measure()
	return results, nil
}

func chainHash(chain, index uint64, entry []byte) uint64 {
	var head [24]byte
	binary.LittleEndian.PutUint64(head[0:], chain)
	binary.LittleEndian.PutUint64(head[8:], index)
	binary.LittleEndian.PutUint64(head[16:], xxhash.Sum64(entry))
	return xxhash.Sum64(head[:])
}

func (e *Engine) begin(index, term uint64, entry []byte, fx *Effects) {
	e.index, e.term = index, term
	e.effectsApplied, e.rowsBefore = 0, e.rows.Hash
	e.rows.BeginEntry()
	e.entryScratch.begin(entry, fx, uint32(e.incarnations/refoundSkip)<<24)
}

func (e *Engine) end() {
	e.applying, e.entry, e.fx = false, nil, nil
	e.show()
}

// ApplyEmpty advances the applied index over an entry that has no commands, such as a Raft no-op.
func (e *Engine) ApplyEmpty(index, term uint64) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.Err(); err != nil {
		return err
	}
	if index > e.index {
		e.index, e.term = index, term
	}
	return nil
}

// ApplyConfiguration applies a membership change in log order. Nodes that are no longer voters leave the in-sync set. The first
// configuration puts all its voters into the set.
func (e *Engine) ApplyConfiguration(index, term uint64, encoded []byte, members []Member, fx *Effects) error {
	if fx != nil {
		fx.reset()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.Err(); err != nil {
		return err
	}
	if index <= e.index {
		return nil
	}
	e.index, e.term = index, term
	e.configuration, e.configurationIndex = slices.Clone(encoded), index
	e.members = slices.Clone(members)
	slices.SortFunc(e.members, func(a, b Member) int { return compare(a.ID, b.ID) })
	var voters []NodeID
	for _, m := range e.members {
		if m.Voter {
			voters = append(voters, m.ID)
		}
	}
	set := slices.DeleteFunc(slices.Clone(e.inSync.Nodes), func(n NodeID) bool { return !slices.Contains(voters, n) })
	if len(set) == 0 {
		// This is the first configuration, or forced recovery removed every in-sync node. All voters become in-sync.
		set = voters
	}
	changed := !slices.Equal(set, e.inSync.Nodes)
	if changed {
		e.inSync = InSync{Epoch: e.inSync.Epoch + 1, Nodes: set}
	}
	e.chain = chainHash(e.chain, index, encoded)
	if fx != nil {
		fx.Configuration, fx.InSync = true, changed
	}
	e.logBytes.Add(int64(len(encoded)))
	return nil
}

func compare[T ~string](a, b T) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}

// closeSilent closes the client sessions that have been idle for longer than IntakeSilenceMax.
func (e *Engine) closeSilent() {
	for id, in := range e.intakes { // I10. Sessions close independently, so map order does not affect the state.
		if e.stamp.Cluster-in.heard > int64(limits.IntakeSilenceMax/time.Millisecond) {
			e.closeIntake(id)
		}
	}
}

func (e *Engine) closeIntake(id IntakeID) {
	e.endUploads(func(u *upload) bool { return u.intake == id })
	delete(e.intakes, id)
	e.removedIntakes = append(e.removedIntakes, id)
}

func (e *Engine) applyInit(r *reader, res *Result) error {
	id, secret, level, refound := r.Text(), r.Bytes(), r.UpTo(math.MaxUint32), r.Bool()
	if r.Err() != nil || id == "" {
		res.Code = errs.BadRequest
		return nil
	}
	if level > levelMax {
		return &UnknownError{What: "feature level", Value: level}
	}
	switch {
	case e.clusterID == "":
		e.clusterID, e.secret = id, slices.Clone(secret)
		e.setLevel(uint32(level))
	case refound:
		e.clusterID = id
		if len(secret) > 0 {
			e.secret = slices.Clone(secret)
		}
		e.skipNumbers()
	}
	return nil
}

// refoundSkip is how far forced recovery advances the counters. It exceeds the numbers that a lost log tail can have allocated.
const refoundSkip = 1 << 32

// skipNumbers advances the counters after a forced recovery, so that numbers allocated by lost entries are not reused; an old receipt
// could otherwise match another message's lease. The lost log indexes are reused, so message positions within an entry now start at
// the next multiple of 2^24, which keeps new message IDs distinct from lost ones.
func (e *Engine) skipNumbers() {
	e.incarnations += refoundSkip
	e.intakeCount += refoundSkip
	for _, g := range e.groups {
		if g != nil { // deleted groups leave a nil slot
			g.epoch += refoundSkip
			g.dirty = true
		}
	}
}

func (e *Engine) applyOpenIntake(r *reader, res *Result) {
	node, nonce := NodeID(r.Bytes()), r.Uvarint()
	if r.Err() != nil || node == "" {
		res.Code = errs.BadRequest
		return
	}
	for _, id := range sortedKeys(e.intakes) {
		in := e.intakes[id]
		if in.node != node {
			continue
		}
		if in.nonce == nonce {
			in.heard = e.stamp.Cluster
			res.Intake, res.Repeat = id, true
			continue
		}
		e.closeIntake(id)
	}
	if res.Intake != 0 {
		return
	}
	e.intakeCount++
	id := IntakeID(e.intakeCount)
	e.intakes[id] = &intake{id: id, node: node, nonce: nonce, heard: e.stamp.Cluster}
	res.Intake = id
}

func (e *Engine) applyShrink(r *reader, res *Result) {
	node, epoch := NodeID(r.Bytes()), r.Uvarint()
	i := slices.Index(e.inSync.Nodes, node)
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case epoch != e.inSync.Epoch:
		res.Code = errs.Conflict
	case i < 0:
	case len(e.inSync.Nodes) == 1:
		res.Code = errs.Precondition
	default:
		e.setInSync(slices.Delete(slices.Clone(e.inSync.Nodes), i, i+1))
	}
}

func (e *Engine) applyExpand(r *reader, res *Result) {
	node, epoch := NodeID(r.Bytes()), r.Uvarint()
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case epoch != e.inSync.Epoch:
		res.Code = errs.Conflict
	case slices.Contains(e.inSync.Nodes, node):
	case !slices.Contains(e.members, Member{ID: node, Voter: true}):
		res.Code = errs.Precondition
	default:
		set := append(slices.Clone(e.inSync.Nodes), node)
		slices.Sort(set)
		e.setInSync(set)
	}
}

func (e *Engine) setInSync(nodes []NodeID) {
	e.inSync = InSync{Epoch: e.inSync.Epoch + 1, Nodes: nodes}
	if e.fx != nil {
		e.fx.InSync = true
	}
}

// topicNamed returns the topic, creating it if needed, or the error code that prevents its creation.
func (e *Engine) topicNamed(name []byte) (*topic, errs.Code) {
	if t := e.topics[string(name)]; t != nil {
		return t, errs.OK
	}
	if !e.validTopicName(string(name)) {
		return nil, errs.InvalidName
	}
	if len(e.topics) >= limits.TopicsMax {
		return nil, errs.TooManyTopics
	}
	if e.holdsValue(string(name), e.stamp.Cluster) {
		return nil, errs.WrongType
	}
	e.incarnations++
	t := newTopic(string(name), e.incarnations)
	t.dirty = true
	t.changed = e.index
	e.noteKey(t.name)
	e.topics[t.name], e.byInc[t.inc] = t, t
	e.addHeader(t)
	e.absent = e.index
	e.dirtRough.Add(int64(len(name)) + 64)
	if e.fx != nil {
		e.fx.Topics = true
	}
	return t, errs.OK
}

// groupNamed returns the group, creating it if needed, or the error code that prevents its creation.
func (e *Engine) groupNamed(t *topic, name []byte, latest bool) (*group, errs.Code) {
	if g := t.groups[string(name)]; g != nil {
		return g, errs.OK
	}
	if len(name) == 0 || len(name) > limits.KeyBytesMax {
		return nil, errs.InvalidName
	}
	if len(t.groups) >= limits.GroupsPerTopicMax {
		return nil, errs.TooManyGroups
	}
	e.incarnations++
	g := newGroup(t, string(name), e.incarnations)
	if latest {
		g.pos, g.next = t.last, t.next
	}
	g.dirty = true
	e.addGroup(t, g)
	e.audit(g).open()
	if e.level >= levelTwo {
		e.changedKey(t, nil)
	}
	e.dirtRough.Add(int64(len(name)) + 64)
	return g, errs.OK
}

// tidy cleans up expired state in one group per log entry, round-robin, so that idle groups also release memory.
func (e *Engine) tidy() {
	if len(e.groups) == 0 {
		return
	}
	if e.tidyAt >= len(e.groups) {
		e.tidyAt = 0
	}
	if g := e.groups[e.tidyAt]; g != nil {
		g.fold(e.stamp.Cluster, limits.FoldPerCommandMax)
	}
	e.tidyAt++
}

func (e *Engine) applyAdvance(r *reader, res *Result) {
	ms := r.UpTo(advanceLimit)
	if r.Err() != nil {
		res.Code = errs.BadRequest
		return
	}
	// The advance takes effect with the next entry, so that all messages of an entry have the same timestamp.
	e.advance += int64(ms)
}

func (e *Engine) applyLevel(r *reader, res *Result) error {
	level := r.UpTo(math.MaxUint32)
	if r.Err() != nil {
		res.Code = errs.BadRequest
		return nil
	}
	if level > levelMax {
		return &UnknownError{What: "feature level", Value: level}
	}
	if uint32(level) > e.level {
		e.setLevel(uint32(level))
	}
	return nil
}
