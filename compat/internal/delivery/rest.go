package delivery

import (
	"context"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/contract/restpage"
	"tercet.dev/tercet/internal/errs"
)

// load moves a result's rest, with its fields, to its Reads or Entries. It reports whether it has loaded all pages. If not, the result
// is cut before the page that failed.
func (b *builder) load(cmd engine.Command, r *engine.Result) bool {
	b.count(r.Stream)
	rest := *restpage.Of(r.Stream)
	if rest == nil {
		return true
	}
	whole := &engine.StreamResult{Reads: slices.Clone(r.Stream.Reads), Entries: slices.Clip(r.Stream.Entries)}
	r.Stream = whole
	read, isRead := cmd.(*engine.StreamReadGroup)
	for i, page := range rest.Pages {
		if err := b.loadPage(&page); err != nil {
			if r.Count = 1; isRead {
				b.takeBack(read, rest.Pages[i:], err)
			}
			return false
		}
		switch {
		case !isRead:
			whole.Entries = append(whole.Entries, slices.DeleteFunc(page.Entries, deleted)...)
		case !readsNew(read, &page):
			whole.Reads = appendPage(whole.Reads, page)
		default:
			if page.Entries = slices.DeleteFunc(page.Entries, deleted); len(page.Entries) > 0 {
				whole.Reads = appendPage(whole.Reads, page)
			}
		}
	}
	return true
}

func (b *builder) loadPage(page *engine.StreamRead) error {
	if err := b.reserve(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), b.Timeout)
	defer cancel()
	a, err := b.Backend.Query(ctx, engine.Query{Kind: restpage.QueryKind, Topic: page.Key, Stream: restpage.With(&engine.StreamQuery{}, page.Entries)})
	if err == nil {
		page.Entries = a.Stream.Reads[0].Entries
		b.count(&engine.StreamResult{Entries: page.Entries})
	}
	return err
}

// takeBack gives the new entries of pages that could not be loaded to the next reader, without counting a delivery. If that fails they
// stay pending, and the client gets an error.
func (b *builder) takeBack(read *engine.StreamReadGroup, pages []engine.StreamRead, cause error) {
	for _, page := range pages {
		undo := engine.StreamNack{Key: page.Key, Group: read.Group, Mode: engine.NackSilent, IDs: ids(page.Entries), RetryCount: -1}
		if readsNew(read, &page) && b.propose(&undo).Code != errs.OK {
			b.unknown = errs.Of(errs.OutcomeUnknown).With(cause)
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

func readsNew(read *engine.StreamReadGroup, page *engine.StreamRead) bool {
	return slices.Contains(read.Streams, engine.StreamPosition{Key: page.Key, ID: page.From, New: true})
}

func deleted(e engine.StreamEntry) bool { return e.Deleted }

func ids(entries []engine.StreamEntry) []engine.StreamID {
	list := make([]engine.StreamID, len(entries))
	for i := range entries {
		list[i] = entries[i].ID
	}
	return list
}
