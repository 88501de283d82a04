package keyspace

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/proto"
)

// Halt lists the client sessions whose commands Apply returns to the leader unapplied, because an earlier command of the session exceeded a
// log entry's work budget. That keeps a session's commands in order. The list is valid for one Raft term, because sessions resend all their
// outstanding commands to a new leader in order.
type Halt struct {
	// term and Index identify the last log entry in which a client session's command did not fit in the work budget.
	term, Index uint64
	sessions    []proto.SessionID
}

// Covers reports whether a client session's commands are returned unapplied in that Raft term.
func (h *Halt) Covers(term uint64, id proto.SessionID) bool {
	return h.term == term && slices.Contains(h.sessions, id)
}

// Add halts a client session, so that its commands are returned unapplied from the log entry at index on. The sessions halted in an earlier
// term are forgotten.
func (h *Halt) Add(term, index uint64, id proto.SessionID) {
	if h.term != term {
		*h = Halt{term: term}
	}
	h.Index, h.sessions = index, append(h.sessions, id)
}

func (h *Halt) append(b []byte) []byte {
	for _, n := range [...]uint64{h.term, h.Index, uint64(len(h.sessions))} {
		b = binary.AppendUvarint(b, n)
	}
	for _, id := range h.sessions {
		b = binary.AppendUvarint(b, uint64(id))
	}
	return b
}

func parseHalt(r *proto.Reader) Halt {
	h := Halt{term: r.Uvarint(), Index: r.Uvarint()}
	for range r.Count(1) {
		h.sessions = append(h.sessions, proto.SessionID(r.Uvarint()))
	}
	return h
}
