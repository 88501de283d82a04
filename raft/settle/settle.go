// Package settle decides what becomes of the stream entries that a committed XREADGROUP or claim has delivered: each is loaded for
// the reply, or goes back to its group. The leader settles the first page, and the client's node the rest. See "Large deliveries" in
// compat/DESIGN.md.
package settle

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// idsMax bounds the entries of one XNACK or XACK.
const idsMax = 10_000

// Delivery settles the result of one command.
type Delivery struct {
	Command proto.Command
	// Load returns a copy of entries with their fields. It fails with errs.Unreadable if any of them is damaged.
	Load func(key string, entries []proto.StreamEntry) ([]proto.StreamEntry, error)
	// Propose waits for the result of a command.
	Propose func(proto.Command) (proto.Result, error)
	// SearchTime bounds the search for damaged entries, in which each failure asks the other members.
	SearchTime time.Duration
	// Warn logs a message with pairs of keys and values.
	Warn func(message string, args ...any)

	// Unreadable is the error of the last damaged entry, and Unsettled that of a TakeBack that did not commit.
	Unreadable, Unsettled error
	// lost is set if a group has refused to take entries back.
	lost      bool
	searchEnd time.Time
}

// IsHistory reports whether a page has the consumer's own pending entries.
func (d *Delivery) IsHistory(page *proto.StreamRead) bool {
	read, ok := d.Command.(*proto.StreamReadGroup)
	return ok && !slices.ContainsFunc(read.Streams, func(p proto.StreamPosition) bool {
		return p.Key == page.Key && p.ID == page.From && ReadsNew(p)
	})
}

// ReadsNew reports whether XREADGROUP reads new entries at a position.
func ReadsNew(p proto.StreamPosition) bool { return p.New || p.ID == proto.StreamIDMax }

// LoadPage loads a page that is not a history. It omits the entries that are gone, and takes back those that are damaged. After an
// error the page is unchanged.
func (d *Delivery) LoadPage(page *proto.StreamRead) error {
	loaded, damaged, err := d.bisect(page.Key, page.Entries)
	if err != nil {
		return err
	}
	d.TakeBack(proto.StreamRead{Key: page.Key, From: page.From, Entries: damaged})
	page.Entries = slices.DeleteFunc(loaded, func(e proto.StreamEntry) bool { return e.Deleted })
	return nil
}

func (d *Delivery) bisect(key string, entries []proto.StreamEntry) (loaded, damaged []proto.StreamEntry, _ error) {
	all, err := d.Load(key, entries)
	if errs.CodeOf(err) != errs.Unreadable {
		return all, nil, err
	}
	if d.Unreadable == nil {
		d.searchEnd = time.Now().Add(d.SearchTime)
	}
	d.Unreadable = err
	if len(entries) <= 1 || time.Now().After(d.searchEnd) {
		return nil, entries, nil
	}
	for half := range slices.Chunk(entries, (len(entries)+1)/2) {
		good, bad, err := d.bisect(key, half)
		if err != nil {
			return nil, nil, err
		}
		loaded, damaged = append(loaded, good...), append(damaged, bad...)
	}
	return loaded, damaged, nil
}

// TakeBack gives entries that will not be sent to the next reader, without counting a delivery. A history stays with its consumer.
func (d *Delivery) TakeBack(pages ...proto.StreamRead) {
	undo := proto.StreamNack{Mode: proto.NackSilent, RetryCount: -1}
	switch cmd := d.Command.(type) {
	case *proto.StreamClaim:
		undo.Group, undo.RetryCount = cmd.Group, cmd.RetryCount
	case *proto.StreamAutoClaim:
		undo.Group = cmd.Group
	case *proto.StreamReadGroup:
		undo.Group, undo.Force = cmd.Group, cmd.NoAck
	}
	for _, page := range pages {
		for entries := range slices.Chunk(page.Entries, idsMax) {
			if d.Unsettled == nil && !d.IsHistory(&page) {
				undo.Key, undo.IDs = page.Key, ids(entries)
				d.nack(&undo)
			}
		}
	}
}

func (d *Delivery) nack(undo *proto.StreamNack) {
	r, err := d.Propose(undo)
	if err == nil && r.Code != errs.OK {
		err = errs.Of(r.Code)
	}
	switch missing := len(undo.IDs) - int(r.Count); {
	case r.Code == errs.TopicNotFound, r.Code == errs.GroupNotFound: // no reader is left
	case err != nil:
		d.Unsettled = errs.Of(errs.OutcomeUnknown).With(err)
		d.Warn("unsent stream entries may not have returned to their group", "stream", undo.Key, "group", undo.Group, "error", err)
	case missing > 0 && undo.Force: // without NOACK, another client has settled them
		d.lost = true
		d.Warn("unsent entries of a NOACK read are lost: they have left the stream, or the group is at its limit of pending entries",
			"stream", undo.Key, "group", undo.Group, "entries", missing, "from", undo.IDs[0], "to", undo.IDs[len(undo.IDs)-1])
	}
}

// Acknowledge completes a read that the leader has logged without its NOACK, so that the stream kept the entries until they were loaded.
// They are sent even if it fails.
func (d *Delivery) Acknowledge(pages ...proto.StreamRead) {
	group := d.Command.(*proto.StreamReadGroup).Group
	for _, page := range pages {
		if d.IsHistory(&page) {
			continue
		}
		fresh := slices.DeleteFunc(slices.Clone(page.Entries), func(e proto.StreamEntry) bool { return e.Claimed })
		for entries := range slices.Chunk(fresh, idsMax) {
			if _, err := d.Propose(&proto.StreamAck{Key: page.Key, Group: group, IDs: ids(entries)}); err != nil {
				d.Warn("entries of a NOACK read may have stayed pending", "stream", page.Key, "group", group, "error", err)
				return
			}
		}
	}
}

// Abort takes back all of a read that has failed, and returns the error for its client: cause if the group has every entry again, and
// otherwise an unknown outcome.
func (d *Delivery) Abort(r *proto.StreamResult, cause error) error {
	d.TakeBack(r.Reads...)
	if r.Rest != nil {
		d.TakeBack(r.Rest.Pages...)
	}
	r.Reads, r.Rest = nil, nil
	if d.Unsettled != nil || d.lost {
		return errs.Of(errs.OutcomeUnknown).With(cause)
	}
	return cause
}

func ids(entries []proto.StreamEntry) []proto.StreamID {
	list := make([]proto.StreamID, len(entries))
	for i := range entries {
		list[i] = entries[i].ID
	}
	return list
}
