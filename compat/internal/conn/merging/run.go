// Package merging merges the consecutive writes of a pipeline.
package merging

import (
	"slices"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/commands/streamcmd"
	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/compat/internal/conn/setrun"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
)

// Run merges consecutive pipelined commands into one engine command, so that the per-command cost is paid once. It merges XADDs to
// one stream that differ only in their fields, single-ID XACKs in one group, or SETs without options. A run is sent before the reader reads
// again or blocks, so it adds no delay.
type Run struct {
	Replies *replies.Queue

	// slot is the position in the reply queue for the replies of the pipelined commands that are being merged into one proposal, or nil.
	slot *replies.Slot
	// key is the stream that the merged commands act on.
	key []byte
	// When merging XADDs: cmd is the engine command encoded so far, and noCreate and trim are the options that all the XADDs share.
	cmd      []byte
	noCreate bool
	trim     proto.Trim
	// When merging XACKs: group is their consumer group, and ids the entry IDs collected so far. ids is empty when merging XADDs.
	group []byte
	ids   []proto.StreamID
	// sets is non-nil when merging SETs.
	sets *setrun.Run
}

// Kind says which commands a run has. The numbers are stored with the results of connectors.
type Kind uint8

// The kinds of runs.
const (
	Adds Kind = 1 + iota
	Acks
	Sets
)

// Format writes the replies to a run of n commands.
func (k Kind) Format(w *resp.Buffer, n int, r *proto.Result, err error) {
	switch k {
	case Adds:
		streamcmd.FormatAdds(w, n, r, err)
	case Acks:
		streamcmd.FormatAcks(w, n, r, err)
	case Sets:
		setrun.Format(w, n, r, err)
	}
}

// Open returns the kind of the open run and the number of its commands, which is 0 if there is none.
func (r *Run) Open() (Kind, int) {
	switch {
	case r.slot == nil:
		return 0, 0
	case r.sets != nil:
		return Sets, r.slot.Count()
	case len(r.ids) > 0:
		return Acks, r.slot.Count()
	}
	return Adds, r.slot.Count()
}

// HasSets reports whether a run of SETs is open.
func (r *Run) HasSets() bool { return r.sets != nil }

// Extend adds a write to the open run, and reports whether it could. buffered is the size of the input behind it.
func (r *Run) Extend(op *operation.Op, args [][]byte, db uint8, buffered int) bool {
	switch cmd := op.Command.(type) {
	case *proto.StreamAdd:
		if r.cmd == nil || cmd.Key != string(r.key) || cmd.NoCreate != r.noCreate || cmd.Trim != r.trim || !r.Replies.ExtendRun(r.slot, op.Size) {
			return false
		}
		if cap(r.cmd)-len(r.cmd) < op.Size {
			// Grow the merged command for the XADDs that may follow in the read buffer too, by at most three times its current size.
			r.cmd = slices.Grow(r.cmd, op.Size+min(3*len(r.cmd), buffered))
		}
		r.cmd = proto.AppendEntry(r.cmd, 0, cmd.Fields)
	case *proto.StreamAck:
		if len(r.ids) == 0 || cmd.Key != string(r.key) || cmd.Group != string(r.group) || !r.Replies.ExtendRun(r.slot, op.Size) {
			return false
		}
		r.ids = append(r.ids, cmd.IDs[0])
	default:
		if r.sets == nil || !r.sets.Takes(db) || !r.Replies.ExtendRun(r.slot, op.Size) {
			return false
		}
		r.sets.Add(args)
	}
	return true
}

// Begin opens a run with a write.
func (r *Run) Begin(op *operation.Op, args [][]byte, db uint8) {
	switch cmd := op.Command.(type) {
	case *proto.StreamAdd:
		r.slot = r.Replies.EnqueueRun(streamcmd.FormatAdd, streamcmd.FormatAdds, op.Size)
		r.cmd, r.key, r.noCreate, r.trim = op.Encode(), append(r.key[:0], cmd.Key...), cmd.NoCreate, cmd.Trim
	case *proto.StreamAck:
		r.slot = r.Replies.EnqueueRun(render.CountOrZero, streamcmd.FormatAcks, op.Size)
		r.key, r.group, r.ids = append(r.key[:0], cmd.Key...), append(r.group[:0], cmd.Group...), cmd.IDs
	default:
		r.slot, r.sets = r.Replies.EnqueueRun(setrun.FormatOne, setrun.Format, op.Size), setrun.New(db)
		r.sets.Add(args)
	}
}

// End closes the run. It returns the command to submit and the function that takes its outcome, or nil if no run is open.
func (r *Run) End() ([]byte, func(raft.Reply, error)) {
	if r.slot == nil {
		return nil, nil
	}
	s, cmd := r.slot, r.cmd
	if len(r.ids) > 0 {
		ack := proto.StreamAck{Key: argv.View(r.key), Group: argv.View(r.group), IDs: r.ids, Each: len(r.ids) > 1}
		cmd = ack.AppendTo(make([]byte, 0, s.Size()))
	} else if r.sets != nil {
		cmd = r.sets.End()
	}
	r.slot, r.cmd, r.ids, r.sets = nil, nil, nil, nil
	_, complete := s.Callbacks()
	return cmd, complete
}
