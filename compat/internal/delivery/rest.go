package delivery

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// load moves a result's rest, with its fields, to its Reads or Entries. It reports whether it has loaded all pages. If not, the result
// is cut before the page that failed.
func (b *builder) load(cmd engine.Command, r *engine.Result) bool {
	rest := r.Stream.Rest
	if rest == nil {
		b.count(r.Stream)
		return true
	}
	var pages []engine.StreamRead
	err := b.assemble(r.Stream) // first, because the reply fails without these
	for err == nil && len(pages) < len(rest.Pages) {
		page := rest.Pages[len(pages)]
		if err = b.loadPage(cmd, &page); err == nil {
			pages = append(pages, page)
		}
	}
	read, isRead := cmd.(*engine.StreamReadGroup)
	if err != nil {
		if r.Count = 1; isRead {
			b.takeBack(cmd, rest.Pages[len(pages):], err)
		}
	}
	if isRead && read.NoAck && !rest.NoAck && b.unknown == nil {
		b.acknowledge(read, pages)
	}
	whole := &engine.StreamResult{Reads: slices.Clone(r.Stream.Reads), Entries: slices.Clip(r.Stream.Entries)}
	for _, page := range pages {
		if !isRead {
			whole.Entries = append(whole.Entries, page.Entries...)
		} else if len(page.Entries) > 0 || isHistory(cmd, &page) {
			whole.Reads = appendPage(whole.Reads, page)
		}
	}
	r.Stream = whole
	return err == nil
}

// loadPage loads the fields of a page. As the leader does for the first page, it omits the entries that are unreadable or gone, except
// from a history: a gap would tell the consumer that an entry is not pending.
func (b *builder) loadPage(cmd engine.Command, page *engine.StreamRead) (err error) {
	if isHistory(cmd, page) {
		page.Entries, err = b.loadEntries(page.Key, page.Entries)
		return err
	}
	unreadable := *page
	if page.Entries, unreadable.Entries, err = b.splitReadable(page.Key, page.Entries); err != nil {
		return err
	}
	if len(unreadable.Entries) > 0 {
		b.takeBack(cmd, []engine.StreamRead{unreadable}, errs.Of(errs.Unreadable))
	}
	page.Entries = slices.DeleteFunc(page.Entries, func(e engine.StreamEntry) bool { return e.Deleted })
	return b.unknown
}

// splitReadable loads entries, and finds the unreadable ones by bisection. Each failure asks the other members, so it stops bisecting
// one timeout after the first.
func (b *builder) splitReadable(key string, entries []engine.StreamEntry) (loaded, unreadable []engine.StreamEntry, _ error) {
	if all, err := b.loadEntries(key, entries); errs.CodeOf(err) != errs.Unreadable {
		return all, nil, err
	}
	if b.searchEnd.IsZero() {
		b.searchEnd = time.Now().Add(b.Timeout)
	}
	if len(entries) == 1 || time.Now().After(b.searchEnd) {
		return nil, entries, nil
	}
	for half := range slices.Chunk(entries, (len(entries)+1)/2) {
		good, bad, err := b.splitReadable(key, half)
		if err != nil {
			return nil, nil, err
		}
		loaded, unreadable = append(loaded, good...), append(unreadable, bad...)
	}
	return loaded, unreadable, nil
}

// loadEntries returns a copy of entries with their fields, including those that are stored in parts.
func (b *builder) loadEntries(key string, entries []engine.StreamEntry) ([]engine.StreamEntry, error) {
	if err := b.reserve(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), b.Timeout)
	defer cancel()
	a, err := b.Backend.Query(ctx, engine.Query{Kind: engine.QueryStreamRest, Topic: key, Stream: &engine.StreamQuery{Entries: entries}})
	if err != nil {
		return nil, err
	}
	return a.Stream.Reads[0].Entries, b.assemble(&engine.StreamResult{Reads: a.Stream.Reads})
}

// assemble loads the entries that are stored in parts, and adds r to the reply's size.
func (b *builder) assemble(r *engine.StreamResult) error {
	if large := render.Unloaded(r.InParts()); len(large) > 0 {
		var held int64
		if err := b.Replies.Assemble(&held, large); err != nil {
			b.Memory.Release(&held)
			return err
		}
		*b.held += held
	}
	b.count(r)
	return nil
}

// takeBack gives entries that could not be loaded to the next reader, without counting a delivery. If that fails, the outcome is unknown.
func (b *builder) takeBack(cmd engine.Command, pages []engine.StreamRead, cause error) {
	undo := engine.StreamNack{Mode: engine.NackSilent, RetryCount: -1}
	switch cmd := cmd.(type) {
	case *engine.StreamClaim:
		undo.Group, undo.RetryCount = cmd.Group, cmd.RetryCount
	case *engine.StreamReadGroup:
		undo.Group, undo.Force = cmd.Group, cmd.NoAck
	}
	for _, page := range pages {
		if undo.Key, undo.IDs = page.Key, ids(page.Entries); !isHistory(cmd, &page) && b.propose(&undo).Code != errs.OK {
			b.unknown = errs.Of(errs.OutcomeUnknown).With(cause)
			return
		}
	}
}

// acknowledge completes a read that the leader has logged without its NOACK, so that the stream kept the entries until they were loaded.
// They are sent even if it fails.
func (b *builder) acknowledge(read *engine.StreamReadGroup, pages []engine.StreamRead) {
	for _, page := range pages {
		fresh := slices.DeleteFunc(slices.Clone(page.Entries), func(e engine.StreamEntry) bool { return e.Claimed })
		if len(fresh) == 0 || isHistory(read, &page) {
			continue
		}
		if _, err := b.write(&engine.StreamAck{Key: page.Key, Group: read.Group, IDs: ids(fresh)}); err != nil {
			return
		}
	}
}

func appendPage(reads []engine.StreamRead, page engine.StreamRead) []engine.StreamRead {
	if n := len(reads) - 1; n >= 0 && reads[n].Cut && reads[n].Key == page.Key && reads[n].From == page.From {
		page.Entries, reads = append(reads[n].Entries, page.Entries...), reads[:n]
	}
	return append(reads, page)
}

// isHistory reports whether a page has the consumer's own pending entries.
func isHistory(cmd engine.Command, page *engine.StreamRead) bool {
	read, ok := cmd.(*engine.StreamReadGroup)
	return ok && !slices.Contains(read.Streams, engine.StreamPosition{Key: page.Key, ID: page.From, New: true})
}

func ids(entries []engine.StreamEntry) []engine.StreamID {
	list := make([]engine.StreamID, len(entries))
	for i := range entries {
		list[i] = entries[i].ID
	}
	return list
}
