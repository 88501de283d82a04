package delivery

import (
	"context"
	"slices"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

// load moves a result's rest, with its fields, to its Reads or Entries. It reports whether it has loaded all pages. If not, the result
// is cut before the page that failed. It fails if it cannot load the first page.
func (b *builder) load(cmd proto.Command, r *proto.Result) (whole bool, _ error) {
	read, isRead := cmd.(*proto.StreamReadGroup)
	if isRead {
		if whole, err := b.assembleRead(read, r); !whole {
			return false, err
		}
	} else if err := b.assemble(r.Stream); err != nil {
		return false, replies.ErrLoadTimeout
	}
	rest := r.Stream.Rest
	if rest == nil {
		return true, nil
	}
	loaded := &proto.StreamResult{Reads: slices.Clone(r.Stream.Reads), Entries: slices.Clip(r.Stream.Entries)}
	r.Stream = loaded
	for i, page := range rest.Pages {
		err := b.loadPage(&page)
		switch {
		case err != nil && b.connected() != nil: // all pages go back together, in their order
			loaded.Reads = append(loaded.Reads, rest.Pages[i:]...)
			return false, err
		case err != nil:
			if isRead {
				b.delivery.TakeBack(rest.Pages[i:]...)
			}
			r.Count = 1
			return false, nil
		case !isRead:
			loaded.Entries = append(loaded.Entries, page.Entries...)
		case len(page.Entries) > 0 || b.delivery.IsHistory(&page):
			loaded.Reads = appendPage(loaded.Reads, page)
		}
	}
	return true, nil
}

// loadPage loads the fields of a page. It omits nothing from a history: a gap would tell the consumer that an entry is not pending.
func (b *builder) loadPage(page *proto.StreamRead) (err error) {
	if !b.delivery.IsHistory(page) {
		return b.delivery.LoadPage(page)
	}
	page.Entries, err = b.loadEntries(page.Key, page.Entries)
	return err
}

// loadEntries returns a copy of entries with their fields, including those that are stored in parts.
func (b *builder) loadEntries(key string, entries []proto.StreamEntry) ([]proto.StreamEntry, error) {
	if err := b.reserve(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), b.Timeout)
	defer cancel()
	loaded, err := query.Read(ctx, b.Backend, query.StreamRest{Key: key, Entries: entries})
	if err != nil {
		return nil, err
	}
	return loaded, b.assemble(&proto.StreamResult{Reads: []proto.StreamRead{{Entries: loaded}}})
}

// assemble loads the entries that are stored in parts, and adds r to the reply's size.
func (b *builder) assemble(r *proto.StreamResult) error {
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

func appendPage(reads []proto.StreamRead, page proto.StreamRead) []proto.StreamRead {
	if n := len(reads) - 1; n >= 0 && reads[n].Cut && reads[n].Key == page.Key && reads[n].From == page.From {
		page.Entries, reads = append(reads[n].Entries, page.Entries...), reads[:n]
	}
	return append(reads, page)
}
