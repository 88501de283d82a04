package compat

import (
	"slices"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// commandRun is a row of XADDs, or of XACKs, of a pipeline that becomes one command: whatever is done for each command, from here to
// the engine and back, is then done once for all of them. It takes the XADDs that stand behind one another in what has been read, name
// one stream and differ in their fields alone, or the XACKs of one entry each in one group, and is sent before the reader reads on or
// waits, so that nothing is held up.
type commandRun struct {
	// slot has the replies; nil when no run is open.
	slot *slot
	// key is what all commands have in common; ids is set in a run of XACKs.
	key []byte
	// cmd is the command of XADDs so far, noCreate and trim are common to them.
	cmd      []byte
	noCreate bool
	trim     engine.Trim
	// group and ids are what XACKs are about.
	group []byte
	ids   []engine.StreamID
}

// runBytesMax bounds a run: several of them go into an entry of the log, and those of other clients beside them.
const runBytesMax = 64 << 10

// submitAdd submits an XADD whose ID is * and that has no token, delay or retention. size is about what it takes encoded.
func (c *conn) submitAdd(add *engine.StreamAdd, size int) {
	r := &c.runs
	if r.slot != nil && len(r.ids) == 0 && add.Key == string(r.key) && add.NoCreate == r.noCreate && add.Trim == r.trim && c.extendRun(size) {
		if cap(r.cmd)-len(r.cmd) < size {
			// As much as has arrived behind it, if that is not far more than the run has so far.
			r.cmd = slices.Grow(r.cmd, size+min(3*len(r.cmd), c.r.Buffered()))
		}
		r.cmd = engine.AppendEntry(r.cmd, 0, add.Fields)
		return
	}
	if add.Trim.By != engine.TrimNone {
		c.beforeWrite()
	}
	r.slot = c.beginRun(wordAdd, wordAdds, size)
	r.cmd = add.AppendTo(make([]byte, 0, size+64))
	r.key, r.noCreate, r.trim = append(r.key[:0], add.Key...), add.NoCreate, add.Trim
}

// submitAck submits an XACK of one entry.
func (c *conn) submitAck(ack *engine.StreamAck, size int) {
	r := &c.runs
	if r.slot == nil || len(r.ids) == 0 || ack.Key != string(r.key) || ack.Group != string(r.group) || !c.extendRun(size) {
		c.beforeWrite() // what everybody has acknowledged may go
		r.slot = c.beginRun(zeroUnlessThere, wordAcks, size)
		r.key, r.group, r.ids = append(r.key[:0], ack.Key...), append(r.group[:0], ack.Group...), ack.IDs
		return
	}
	r.ids = append(r.ids, ack.IDs[0])
}

// beginRun sends the open run and returns the slot of the next one, which has its first command.
func (c *conn) beginRun(word wordFunc, words func(*resp.Buffer, int, *engine.Result, error), size int) *slot {
	s := c.newSlot()
	s.word, s.words, s.silent, s.run = word, words, c.silence(), 1
	c.passOn() // what follows may have to wait for replies from there
	c.enqueue(s, size)
	return s
}

// extendRun makes room in the open run for another command. It reports false if its reply would not stand behind the others', or
// not be as they are, and when the run or the pipeline is full.
func (c *conn) extendRun(size int) bool {
	s := c.runs.slot
	if c.skipReply || c.noReply != s.silent || c.w.V3 != s.v3 || s.size+size > runBytesMax {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.queue[len(c.queue)-1] != s || !c.roomLocked(size) {
		return false
	}
	s.run++
	s.size += size
	c.pending++
	c.pendingBytes += size
	return true
}

// sendRun submits the open run, or runs the waiting scripts. There are never both.
func (c *conn) sendRun() {
	if len(c.scripts.units) > 0 {
		c.runScripts()
	}
	r := &c.runs
	if r.slot == nil {
		return
	}
	s, cmd := r.slot, r.cmd
	if len(r.ids) > 0 {
		ack := engine.StreamAck{Key: view(r.key), Group: view(r.group), IDs: r.ids, Each: len(r.ids) > 1}
		cmd = ack.AppendTo(make([]byte, 0, s.size))
	}
	r.slot, r.cmd, r.ids = nil, nil, nil
	c.s.backend.Submit(raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout}, s.complete)
}

// wordAdds words the outcome of a run of n XADDs, one reply for each.
func wordAdds(w *resp.Buffer, n int, r *engine.Result, err error) {
	one := engine.Result{Code: r.Code, Published: r.Published}
	for i := range n {
		if len(r.Codes) == n {
			one.Code = r.Codes[i]
		}
		wordOutcome(w, wordAdd, &one, err)
		if one.Code == errs.OK {
			one.Published.Stream, _ = one.Published.Stream.Next()
		}
	}
}

// wordAcks words the outcome of a run of n XACKs, one reply for each.
func wordAcks(w *resp.Buffer, n int, r *engine.Result, err error) {
	one := engine.Result{Code: r.Code, Count: r.Count}
	for i := range n {
		if r.Stream != nil && len(r.Stream.Statuses) == n {
			one.Count = 0
			if r.Stream.Statuses[i] == engine.StatusDeleted {
				one.Count = 1
			}
		}
		wordOutcome(w, zeroUnlessThere, &one, err)
	}
}
