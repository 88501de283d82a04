package pack

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Patch is an intact copy of a damaged payload. It stays in memory until a checkpoint has rewritten the pack.
type Patch struct {
	Payload []byte
	// Source is the node that supplied the intact copy.
	Source string
}

// Damage records which payload files are known to be damaged, and the intact copies fetched for them. It is not stored, and is safe for
// concurrent use without the engine's lock.
type Damage struct {
	mu      sync.Mutex
	packs   map[uint64]string // a description of each pack's first damage
	patches map[Location]Patch
	bytes   int
	rewrite uint64 // the pack that the next checkpoint must rewrite, or 0
}

// Mark records damage in a payload file, and reports whether the file was not marked before.
func (d *Damage) Mark(number uint64, detail string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, known := d.packs[number]; known {
		return false
	}
	if d.packs == nil {
		d.packs, d.patches = make(map[uint64]string), make(map[Location]Patch)
	}
	d.packs[number] = detail
	return true
}

// Packs returns the damaged packs with their descriptions.
func (d *Damage) Packs() map[uint64]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return maps.Clone(d.packs)
}

// Forget removes a payload file's damage record and its patches.
func (d *Damage) Forget(number uint64) {
	d.DropPatches(number)
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.packs, number)
}

// Patch returns the intact copy of the damaged payload at a location, if one was fetched.
func (d *Damage) Patch(at Location) (Patch, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	patch, ok := d.patches[at]
	return patch, ok
}

// AddPatch stores an intact copy of the payload at a location in a damaged payload file, unless all such copies together already take limit
// bytes.
func (d *Damage) AddPatch(at Location, patch Patch, limit int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, marked := d.packs[at.Pack]; marked && d.bytes < limit {
		d.bytes += len(patch.Payload) - len(d.patches[at].Payload)
		d.patches[at] = patch
	}
}

// DropPatches frees the intact copies that were fetched for a damaged payload file.
func (d *Damage) DropPatches(number uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for at, patch := range d.patches {
		if at.Pack == number {
			d.bytes -= len(patch.Payload)
			delete(d.patches, at)
		}
	}
}

// RequestRewrite makes the next checkpoint rewrite a pack.
func (d *Damage) RequestRewrite(number uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rewrite = number
}

// RewriteRequested reports whether the next checkpoint has been asked to rewrite a damaged payload file.
func (d *Damage) RewriteRequested() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rewrite != 0
}

// TakeRewrite returns the number of the payload file passed to Damage.RequestRewrite, or 0 if there is none. No more payloads are appended
// to that file.
func (p *Set) TakeRewrite() (number uint64, err error) {
	p.Damage.mu.Lock()
	number, p.Damage.rewrite = p.Damage.rewrite, 0
	p.Damage.mu.Unlock()
	k := p.list[number]
	if k == nil {
		return 0, nil
	}
	if k == p.tail {
		p.leaveSegment()
	}
	return number, p.sealIfOpen(k)
}

// Listed reports whether a pack is part of the set.
func (p *Set) Listed(number uint64) bool { return p.list[number] != nil }

// CheckFiles calls damaged for the packs of the durable checkpoint that are missing or too short. It must not run concurrently with a checkpoint, and
// does not need the engine's lock.
func (p *Set) CheckFiles(damaged func(number uint64, detail string)) error {
	for _, k := range p.durable {
		_, detail, err := p.stat(k.number, k.listed)
		if err != nil {
			return err
		}
		if detail != "" {
			damaged(k.number, detail)
		}
	}
	return nil
}

const (
	// spanGapMax is the largest gap, in bytes, between two payloads that Spans combines into one disk read.
	spanGapMax = 32 << 10
	// spanCostMin is the least that Spans charges for a disk read, in bytes, so that a rate limit also bounds the number of reads.
	spanCostMin = 16 << 10
)

// Spans sorts items by location and yields runs that one disk read can fetch, each with its cost in bytes.
func Spans[T any](items []T, location func(*T) Location) iter.Seq2[[]T, int] {
	slices.SortFunc(items, func(a, b T) int { return location(&a).Compare(location(&b)) })
	return func(yield func([]T, int) bool) {
		for rest := items; len(rest) > 0; {
			first := location(&rest[0])
			n, end := 1, first.end()
			for ; n < len(rest); n++ {
				at := location(&rest[n])
				if at.Pack != first.Pack || at.offset > end+spanGapMax || at.end() > first.offset+aheadBytes {
					break
				}
				end = max(end, at.end())
			}
			if !yield(rest[:n], max(int(end-first.offset), spanCostMin)) {
				return
			}
			rest = rest[n:]
		}
	}
}

// Compare orders locations by pack and offset.
func (at Location) Compare(other Location) int {
	return cmp.Or(cmp.Compare(at.Pack, other.Pack), cmp.Compare(at.offset, other.offset))
}

func (at Location) end() uint64 { return at.offset + at.Overhead() + uint64(at.Length) }

// Uncached prefetches the payloads from first to last of one payload file in a single disk read, calls read, and then drops them from the
// page cache. It does not need the engine's lock.
func (p *Set) Uncached(first, last Location, read func()) {
	off, n := int64(first.offset), int64(last.end()-first.offset)
	// Prefetching and eviction are only hints, so errors are ignored here. The call of read reports any I/O error.
	_ = p.use(first.Pack, func(f vfs.File) error {
		forget(f, off, n)
		return f.Prefetch(off, n)
	})
	read()
	_ = p.use(first.Pack, func(f vfs.File) error {
		forget(f, off, n)
		return nil
	})
}

// EvictFile drops the first size bytes of any file from the page cache.
func EvictFile(f vfs.File, size int64) { forget(f, 0, size) }
