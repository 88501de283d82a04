package control

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/internal/access"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/server/wire"
)

const (
	subjectNotes = "cell notes"
	subjectNote  = "cell note"
	notesMax     = 100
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

// noteAtLeader is note for a node of the root that may not be its leader.
func (c *Control) noteAtLeader(ctx context.Context, cell route.Cell, topic, reason string) {
	raw, _ := json.Marshal(wire.CellNote{Cell: int(cell), Topic: topic, Reason: reason}) // plain data
	_, _ = c.node.AskLeader(ctx, subjectNote, raw)                                       // the next refusal notes it again
}

func (c *Control) serveNote(raw []byte) ([]byte, error) {
	var n wire.CellNote
	err := json.Unmarshal(raw, &n)
	if err == nil {
		c.note(route.Cell(n.Cell), n.Topic, n.Reason, 10*divertRetry)
	}
	return nil, err
}

func (n *notes) serve([]byte) ([]byte, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := []wire.CellNote{}
	for _, note := range n.list {
		if time.Now().Before(note.expires) {
			out = append(out, note.CellNote)
		}
	}
	return json.Marshal(out)
}

// Notes returns the current notes, or none if the root has no leader.
func (c *Control) Notes(ctx context.Context) []wire.CellNote {
	out := []wire.CellNote{}
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	if c.net.Up(route.Root) {
		if raw, err := c.net.AskLeader(ctx, route.Root, subjectNotes, nil); err == nil && access.Check(ctx) == nil {
			_ = json.Unmarshal(raw, &out) // serve wrote it
		}
	}
	return out
}
