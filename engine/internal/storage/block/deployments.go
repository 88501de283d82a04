package block

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/proto"
)

// Deployment partitions. All messages of a topic share one log. A block's header lists its messages' deployments, and an index row
// (store.RowPosting) per deployment and block lets a receive for one deployment skip the others without reading them. A group has a main
// cursor, and one cursor for each deployment that was received from; a message is new if it is at or above both. Receives without a
// deployment skip the deployments that the group excludes, and the skipped offsets are recorded as spans for later delivery. A deployment
// is identified by 64 bits of the SHA-256 of its name; 0 means none.

// DepRun is a run of a block's messages that belong to one deployment, starting at index From.
type DepRun struct {
	Dep  uint64
	from uint32
}

// Dep is the deployment of the i-th message.
func (b *Block) Dep(i uint32) uint64 {
	if b.Refs != nil {
		return b.Ref(i).Dep
	}
	if b.Deps == nil {
		return 0
	}
	return b.Deps[b.depRun(i)].Dep
}

func (b *Block) depRun(i uint32) int {
	k := len(b.Deps) - 1
	for b.Deps[k].from > i {
		k--
	}
	return k
}

// DepEnd returns the end index of the same-deployment run that contains the i-th message.
func (b *Block) DepEnd(i uint32) uint32 {
	switch {
	case b.Refs != nil:
		r := b.Ref(i)
		return r.From + r.Count
	case b.Deps != nil:
		if k := b.depRun(i) + 1; k < len(b.Deps) {
			return b.Deps[k].from
		}
	}
	return b.Count
}

// AddDep records the deployment of the last message added to a block under construction.
func (b *Block) AddDep(dep uint64) {
	i := b.Count - 1
	if b.Deps == nil {
		if dep == 0 {
			return
		}
		if i > 0 {
			b.Deps = append(b.Deps, DepRun{})
		}
	}
	if k := len(b.Deps); k == 0 || b.Deps[k-1].Dep != dep {
		b.Deps = append(b.Deps, DepRun{dep, i})
	}
}

// Deployments returns the block's distinct deployments in ascending order.
func (b *Block) Deployments() []uint64 {
	var out []uint64
	for _, d := range b.Deps {
		out = append(out, d.Dep)
	}
	for i := range b.Refs {
		out = append(out, b.Refs[i].Dep)
	}
	slices.Sort(out)
	out = slices.Compact(out)
	if len(out) > 0 && out[0] == 0 {
		out = out[1:]
	}
	return out
}

func (b *Block) appendDeps(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(b.Deps)))
	for _, d := range b.Deps {
		dst = binary.LittleEndian.AppendUint64(dst, d.Dep)
		dst = binary.AppendUvarint(dst, uint64(d.from))
	}
	return dst
}

func (b *Block) parseDeps(r *proto.Reader) {
	for k := range r.Count(9) {
		d := DepRun{r.Uint64(), uint32(r.UpTo(uint64(b.Count) - 1))}
		if k == 0 && d.from != 0 || k > 0 && d.from <= b.Deps[k-1].from {
			r.Fail()
			return
		}
		b.Deps = append(b.Deps, d)
	}
	if len(b.Deps) == 0 {
		r.Fail()
	}
}
