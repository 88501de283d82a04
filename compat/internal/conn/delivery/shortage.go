package delivery

import (
	"slices"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// assembleRead is assemble for XREADGROUP. If the entries in parts do not fit in memory together, it cuts the reply after the first of
// them. Taking all of them back would make every later read fail in the same way.
func (b *builder) assembleRead(read *proto.StreamReadGroup, r *proto.Result) (whole bool, _ error) {
	err := b.assemble(r.Stream)
	if !b.outOfMemory(err) {
		return err == nil, err
	}
	pages := slices.Clone(r.Stream.Reads)
	if r.Stream.Rest != nil {
		pages = append(pages, r.Stream.Rest.Pages...)
	}
	i := slices.IndexFunc(pages, func(p proto.StreamRead) bool { return slices.ContainsFunc(p.Entries, unloaded) })
	if i < 0 || b.delivery.IsHistory(&pages[i]) {
		return false, err
	}
	entries := pages[i].Entries
	at := slices.IndexFunc(entries, unloaded)
	err = b.cut(r, pages, i, at+1)
	if !b.outOfMemory(err) {
		return false, err
	}
	// The entry does not fit even alone. It stays pending, so that the group moves on.
	id := entries[at].ID
	var refused error
	if read.NoAck {
		refused = b.claim(read, pages[i].Key, id)
	}
	switch {
	case refused != nil && i == 0 && at == 0:
		return false, err
	case refused != nil: // back in the group, it comes after the new entries
		return false, b.cut(r, pages, i, at)
	}
	pages[i].Entries = slices.Concat(entries[:at], entries[at+1:])
	r.Stream = &proto.StreamResult{Reads: pages}
	return false, errs.New(errs.MemoryLimit,
		"the entry %d-%d does not fit in the node's free memory; it is pending and can be claimed", id.Ms, id.Seq)
}

// cut ends a reply after n entries of pages[i], and takes back the rest. After an error nothing has changed.
func (b *builder) cut(r *proto.Result, pages []proto.StreamRead, i, n int) error {
	head := &proto.StreamResult{Reads: slices.Clone(pages[:i])}
	if page := pages[i]; n > 0 {
		page.Entries, page.Cut = page.Entries[:n], true
		head.Reads = append(head.Reads, page)
	}
	if err := b.assemble(head); err != nil {
		return err
	}
	pages[i].Entries = pages[i].Entries[n:]
	b.delivery.TakeBack(pages[i:]...)
	r.Stream, r.Count = head, 1
	return nil
}

// claim makes an entry of a NOACK read pending for its consumer. A group at its lease limit refuses that.
func (b *builder) claim(read *proto.StreamReadGroup, key string, id proto.StreamID) error {
	r, err := b.write(&proto.StreamClaim{
		Key: key, Group: read.Group, Consumer: read.Consumer, IDs: []proto.StreamID{id},
		Force: true, JustID: true, Idle: -1, Time: -1, RetryCount: -1,
	})
	if err == nil && r.Given() == 0 {
		return errs.Of(errs.UnsettledLimit)
	}
	return err
}

func (b *builder) outOfMemory(err error) bool {
	return errs.CodeOf(err) == errs.MemoryLimit && b.connected() == nil
}

func unloaded(e proto.StreamEntry) bool {
	return e.Parts() != nil && len(render.Unloaded([]*proto.StreamEntry{&e})) > 0
}
