package delivery

import (
	"slices"

	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// assembleRead is assemble for XREADGROUP. If the entries in parts do not fit in memory together, it cuts the reply after the first of
// them. Taking all of them back would make every later read fail in the same way.
func (b *builder) assembleRead(read *engine.StreamReadGroup, r *engine.Result) (whole bool, _ error) {
	err := b.assemble(r.Stream)
	if !b.outOfMemory(err) {
		return err == nil, err
	}
	pages := slices.Clone(r.Stream.Reads)
	if r.Stream.Rest != nil {
		pages = append(pages, r.Stream.Rest.Pages...)
	}
	i := slices.IndexFunc(pages, func(p engine.StreamRead) bool { return slices.ContainsFunc(p.Entries, unloaded) })
	if i < 0 || b.delivery.IsHistory(&pages[i]) {
		return false, err
	}
	entries := pages[i].Entries
	at := slices.IndexFunc(entries, unloaded)
	head := &engine.StreamResult{Reads: slices.Clone(pages[:i+1])}
	head.Reads[i].Entries, head.Reads[i].Cut = entries[:at+1], true
	err = b.assemble(head)
	if err == nil {
		pages[i].Entries = entries[at+1:]
		b.delivery.TakeBack(pages[i:]...)
		r.Stream, r.Count = head, 1
	}
	if !b.outOfMemory(err) {
		return false, err
	}
	// The entry does not fit even alone. It stays pending, so that the group moves on.
	id := entries[at].ID
	if read.NoAck {
		claim, claimErr := b.write(&engine.StreamClaim{
			Key: pages[i].Key, Group: read.Group, Consumer: read.Consumer, IDs: []engine.StreamID{id},
			Force: true, JustID: true, Idle: -1, Time: -1, RetryCount: -1,
		})
		if claimErr != nil || claim.Stream == nil || len(claim.Stream.Entries) == 0 {
			return false, err
		}
	}
	pages[i].Entries = slices.Concat(entries[:at], entries[at+1:])
	r.Stream = &engine.StreamResult{Reads: pages}
	return false, errs.New(errs.MemoryLimit,
		"the entry %d-%d does not fit in the node's free memory; it is pending and can be claimed", id.Ms, id.Seq)
}

func (b *builder) outOfMemory(err error) bool {
	return errs.CodeOf(err) == errs.MemoryLimit && b.connected() == nil
}

func unloaded(e engine.StreamEntry) bool {
	return e.Parts() != nil && len(render.Unloaded([]*engine.StreamEntry{&e})) > 0
}
