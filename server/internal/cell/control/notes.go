package control

import (
	"context"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

const notesMax = 100

var (
	askNotes = network.Subject[[]byte, []wire.CellNote]{Name: "cell notes"}
	// askNote is note for a node of the root that may not be its leader.
	askNote = network.Subject[wire.CellNote, []byte]{Name: "cell note"}
)

// notes keeps, in the memory of the root's leader, the reasons for which it leaves topics in place.
type notes struct {
	mu   sync.Mutex
	list []note
}

type note struct {
	wire.CellNote
	expires time.Time
}

// note records a reason for some time, and logs it if it is new.
func (c *Control) note(cell route.Cell, topic, reason string, life time.Duration) {
	n := &c.notes
	n.mu.Lock()
	defer n.mu.Unlock()
	now, known := time.Now(), false
	n.list = slices.DeleteFunc(n.list, func(old note) bool {
		same := old.Cell == int(cell) && old.Topic == topic
		known = known || same && old.Reason == reason
		return same || now.After(old.expires)
	})
	n.list = append(n.list[max(len(n.list)+1-notesMax, 0):],
		note{wire.CellNote{Cell: int(cell), Topic: topic, Reason: reason, At: string(wire.AppendTime(nil, now.UnixMilli()))}, now.Add(life)})
	if !known {
		c.log.Info("not moving load from a cell", "cell", cell, "topic", topic, "reason", reason)
	}
}

func (c *Control) serveNote(_ context.Context, n wire.CellNote) ([]byte, error) {
	c.note(route.Cell(n.Cell), n.Topic, n.Reason, 10*divertRetry)
	return nil, nil
}

func (n *notes) serve(context.Context, []byte) ([]wire.CellNote, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := []wire.CellNote{}
	for _, note := range n.list {
		if time.Now().Before(note.expires) {
			out = append(out, note.CellNote)
		}
	}
	return out, nil
}

// Notes returns the current notes, or none if the root has no leader.
func (c *Control) Notes(ctx context.Context) []wire.CellNote {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	if c.net.Up(route.Root) {
		if notes, err := askNotes.AskLeader(ctx, c.net, route.Root, nil); err == nil && access.Check(ctx) == nil {
			return notes
		}
	}
	return []wire.CellNote{}
}
