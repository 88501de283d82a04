package compat

import (
	"slices"

	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/internal/replies"
	"tercet.dev/tercet/compat/internal/setrun"
	"tercet.dev/tercet/compat/internal/streamcmd"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/raft"
)

// commandRun merges consecutive pipelined commands into one engine command, so that the per-command cost is paid once. It merges XADDs to
// one stream that differ only in their fields, single-ID XACKs in one group, or SETs without options. A run is sent before the reader reads
// again or blocks, so it adds no delay.
type commandRun struct {
	// slot is the position in the reply queue for the replies of the pipelined commands that are being merged into one proposal, or nil.
	slot *replies.Slot
	// key is the stream that the merged commands act on.
	key []byte
	// When merging XADDs: cmd is the engine command encoded so far, and noCreate and trim are the options that all the XADDs share.
	cmd      []byte
	noCreate bool
	trim     engine.Trim
	// When merging XACKs: group is their consumer group, and ids the entry IDs collected so far. ids is empty when merging XADDs.
	group []byte
	ids   []engine.StreamID
	// sets is non-nil when merging SETs.
	sets *setrun.Run
}

// submitAdd submits an XADD that has the ID * and no IDMP, DELAY or RETENTION option, merging it with the preceding XADDs if possible. size
// estimates its encoded size.
func (c *conn) submitAdd(add *engine.StreamAdd, size int) {
	r := &c.runs
	if r.cmd != nil && add.Key == string(r.key) && add.NoCreate == r.noCreate && add.Trim == r.trim && c.replies.ExtendRun(r.slot, size) {
		if cap(r.cmd)-len(r.cmd) < size {
			// Grow the merged command for the XADDs that may follow in the read buffer too, by at most three times its current size.
			r.cmd = slices.Grow(r.cmd, size+min(3*len(r.cmd), c.r.Buffered()))
		}
		r.cmd = engine.AppendEntry(r.cmd, 0, add.Fields)
		return
	}
	if streamcmd.Scans(add.Trim) {
		c.settle() // each such trim may fill an apply step
	} else if add.Trim.By != engine.TrimNone {
		c.beforeWrite()
	}
	r.slot = c.beginRun(streamcmd.FormatAdd, streamcmd.FormatAdds, size)
	r.cmd = add.AppendTo(make([]byte, 0, size+64))
	r.key, r.noCreate, r.trim = append(r.key[:0], add.Key...), add.NoCreate, add.Trim
}

func (c *conn) submitAck(ack *engine.StreamAck, size int) {
	r := &c.runs
	if r.slot == nil || len(r.ids) == 0 || ack.Key != string(r.key) || ack.Group != string(r.group) || !c.replies.ExtendRun(r.slot, size) {
		c.beforeWrite() // an acknowledgement can delete entries (DropAcknowledged)
		r.slot = c.beginRun(render.CountOrZero, streamcmd.FormatAcks, size)
		r.key, r.group, r.ids = append(r.key[:0], ack.Key...), append(r.group[:0], ack.Group...), ack.IDs
		return
	}
	r.ids = append(r.ids, ack.IDs[0])
}

// mergeSet submits a SET as part of a run, and reports whether it could.
func mergeSet(c *conn, args [][]byte, size int) bool {
	r := &c.runs
	if r.sets == nil && c.r.Buffered() == 0 || !setrun.Accepts(args) || !c.s.cluster.Reached(feature.Level5) {
		return false
	}
	if r.sets == nil || !r.sets.Takes(c.db) || !c.replies.ExtendRun(r.slot, size) {
		c.beforeWrite()
		r.slot = c.beginRun(setrun.FormatOne, setrun.Format, size)
		r.sets = setrun.New(c.db)
	}
	r.sets.Add(args)
	return true
}

// beginRun submits the commands merged so far, and returns the reply queue position for a new run of merged commands.
func (c *conn) beginRun(format render.Func, formatRun func(*resp.Buffer, int, *engine.Result, error), size int) *replies.Slot {
	c.passOn()
	return c.replies.EnqueueRun(format, formatRun, size)
}

// sendRun submits the buffered batch: either merged commands or queued scripts. A connection never buffers both at once.
func (c *conn) sendRun() {
	c.scripts.Run()
	r := &c.runs
	if r.slot == nil {
		return
	}
	s, cmd := r.slot, r.cmd
	if len(r.ids) > 0 {
		ack := engine.StreamAck{Key: argv.View(r.key), Group: argv.View(r.group), IDs: r.ids, Each: len(r.ids) > 1}
		cmd = ack.AppendTo(make([]byte, 0, s.Size()))
	} else if r.sets != nil {
		cmd = r.sets.End()
	}
	r.slot, r.cmd, r.ids, r.sets = nil, nil, nil, nil
	_, complete := s.Callbacks()
	c.s.backend.Submit(raft.Proposal{Command: cmd, Timeout: c.s.limits.RequestTimeout, Origin: c.tracking.noLoop}, complete)
}
