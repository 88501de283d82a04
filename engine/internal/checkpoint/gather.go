package checkpoint

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sort"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/progress"
	"tercet.dev/tercet/engine/proto"
)

const (
	// A batch of payloads is read in the order of their locations, and committed together.
	gatherRows  = 32 << 10
	gatherBytes = 64 << 20
	// A request for checksums makes the sender read at most compareBytes. In any request, a payload
	// counts as at least requestItemBytes, which bounds the number of reads.
	compareBytes     = 8 << 20
	requestItemBytes = 1 << 10
	// unreadableMax is how many unreadable payloads are collected for one search of the donors.
	unreadableMax = 128 << 10
)

// item is the row of a block or part in a received snapshot.
type item struct {
	wanted
	// header is the row's value without the location at its end.
	key, header []byte
	expiry      int64
	// liveBytes estimates the space that the payload needs. It is 0 if no message in it is live.
	liveBytes int64
	// local is the location of this node's copy, in the pack link, which is nil if there is none.
	local pack.Location
	link  *link
	// sum is the checksum of that copy's live records, once it has been read.
	sum uint64
}

// present reports whether this node has a file that should hold the payload.
func (it *item) present() bool { return it.link != nil && it.local.Within(it.link.present) }

// gathering gives the rows of a received snapshot their payloads: see "Snapshots" in DESIGN.md.
type gathering struct {
	integrity.Transfer
	sources integrity.Sources
	sender  sender
	donors  []*donor
	// v is the new generation, and linked has the numbers of its packs that come from donors.
	v       *shard.Shard
	linked  map[uint64]bool
	horizon *Horizon
	// windows divides the topics of v, which has one window in memory at a time.
	windows []store.Window

	batch         lsm.Batch
	blocks, parts *pack.Copier
	// writing is set after the first pass.
	writing bool
	// need estimates the bytes that remain to be written.
	need int64
	// lacking estimates the bytes of the payloads that this node does not have.
	lacking int64
	// unreadable holds the payloads that neither the sender nor a donor's rows have supplied.
	unreadable []*item
}

// gather fills the install's directory with packs, and points its rows to them. The caller holds
// CheckpointMu, so the open store's packs stay as they are.
func gather(in *Install, m proto.Meta, sources integrity.Sources) (g *gathering, err error) {
	v := shard.On(sideStore(in.sh.Store.Config))
	v.Store.Config.Peers, v.Store.Gen = integrity.Alone{}, in.gen
	// Compactions wait until the old generation is gone, because they need room too.
	if v.Store.DB, err = v.Store.OpenDB(in.dir, store.NoCompactions|store.MustExist); err != nil {
		return nil, v.Store.AsCorruption(in.gen, err)
	}
	defer func() { err = errors.Join(err, v.Store.Err(), CloseStore(v.Keyspace)) }()
	v.Store.Packs = v.Store.NewPacks(in.dir)
	windows, err := loadReceived(v, m)
	if err != nil {
		return nil, err
	}
	v.Store.Packs = v.Store.NewPacks(in.dir) // without the sender's packs
	g = &gathering{sources: sources, sender: sources.Ask, donors: openDonors(in.sh, sources.Donors), v: v, windows: windows,
		linked: make(map[uint64]bool), horizon: NewHorizon(v.Store), batch: v.Store.DB.NewBatch(),
		blocks: v.Store.Packs.NewCopier(&v.Store.Mu), parts: v.Store.Packs.NewCopier(&v.Store.Mu)}
	err = errors.Join(g.run(), g.blocks.Close(), g.parts.Close())
	if err == nil {
		err = cmp.Or(g.commit(), v.Store.Flush())
	}
	for _, d := range g.donors {
		d.close()
	}
	return g, errors.Join(err, g.batch.Close())
}

func (g *gathering) run() error {
	for _, w := range g.windows {
		if err := g.v.LoadWindow(w); err != nil {
			return err
		}
		if err := g.keepDeadLetters(); err != nil {
			return err
		}
	}
	// The first pass reads no payload on either node, so a snapshot that cannot fit costs little.
	err := g.eachBatch(func(items []*item) error {
		for _, it := range items {
			g.need += it.need()
			if it.present() {
				it.link.live += it.liveBytes
			} else {
				g.lacking += it.liveBytes
			}
		}
		g.sources.Report(progress.Copy, 0, g.lacking)
		return nil
	})
	if err == nil {
		err = g.makeRoom()
	}
	if err = cmp.Or(err, integrity.CheckRoom(g.need, g.sources.Room())); err != nil {
		return err
	}
	g.writing = true
	_ = g.batch.DeleteRange(g.v.Store.Key(store.RowPack), g.v.Store.KeyEnd(store.RowPack), nil) // in memory
	if err := g.eachBatch(g.resolve); err != nil {
		return err
	}
	return g.settleUnreadable()
}

// keepDeadLetters finds the dead letters that the sender has not copied, so that their records count
// as live. If the sender cannot read one, this node's copy may be the last, so it takes those over.
func (g *gathering) keepDeadLetters() error {
	if _, err := wordsToCheck(g.v.Groups); err != nil {
		return err
	}
	return eachDue(g.v.Groups, g.horizon, func(uint64) bool { return true }, func(items []keptItem) (err error) {
		for i := 0; i < len(items) && err == nil; i++ {
			k := &items[i]
			proto.SourceOf(&k.d).Keep = true
			if slices.ContainsFunc(g.donors, func(d *donor) bool { return d.loadDeadLetter(&k.d) }) {
				k.put(g.v.Store, g.batch, g.v.Store.Level >= feature.Level3)
				err = commitCopies(g.batch, false)
			}
		}
		return err
	})
}

// loadTopic loads a topic's window, and finds its dead letters that have no copy.
func (g *gathering) loadTopic(topic uint64) error {
	w := g.windows[sort.Search(len(g.windows)-1, func(i int) bool { return topic < g.windows[i].To })]
	if w == *g.v.Store.Window {
		return nil
	}
	if err := g.v.LoadWindow(w); err != nil {
		return err
	}
	_, err := wordsToCheck(g.v.Groups)
	return err
}

// need estimates the bytes to write for the row and, unless this node has it, the payload.
func (it *item) need() int64 {
	row := int64(len(it.key) + len(it.header) + 32)
	if it.present() {
		return row
	}
	return row + it.liveBytes
}

// eachBatch visits the snapshot's blocks and parts, each with its local copy. It skips the rows of
// entries after the checkpoint, which replay rewrites.
func (g *gathering) eachBatch(visit func([]*item) error) error {
	v := g.v
	var (
		items []*item
		size  int
	)
	flush := func() error {
		defer func() { items, size = nil, 0 }()
		if _, err := g.sender.ask(nil, 0, 0); err != nil {
			return err
		}
		return visit(items)
	}
	var failed error // without the row's key, which a scan adds
	add := func(it *item) error {
		if it.id.Index > v.Store.Index {
			return nil
		}
		failed = g.locate(it)
		items, size = append(items, it), size+int(it.at.Length)
		if failed == nil && (len(items) == gatherRows || size >= gatherBytes) {
			failed = flush()
		}
		return failed
	}
	err := v.Topics.EachStored(func(b *block.Block) error {
		failed = g.loadTopic(b.Topic)
		if failed != nil {
			return failed
		}
		it := &item{key: v.Store.Key(store.RowBlock, b.Topic, b.Base), header: b.AppendHeader(nil),
			expiry: g.horizon.beyond(b.LastExpiry)}
		live, dead := liveRecords(v.Topics, b, v.Store.Stamp.Cluster)
		it.wanted = wanted{integrity.PayloadID{Topic: b.Topic, Base: b.Base, Index: b.Index}, b.At, dead}
		if live > 0 {
			it.liveBytes = int64(pack.Location{}.Overhead() + min(uint64(b.At.Length), b.Bytes*uint64(live)/uint64(b.Count)))
		}
		return add(it)
	})
	if err == nil {
		err = v.Uploads.EachPart(func(key []byte, index uint64, at pack.Location) error {
			it := &item{key: bytes.Clone(key), expiry: order.Never, liveBytes: int64(at.Length),
				header: bytes.TrimSuffix(upload.AppendPart(nil, index, at), at.Append(nil))}
			topic, _ := store.KeyPart(key, 0)
			id, _ := store.KeyPart(key, 1)
			number, _ := store.KeyPart(key, 2)
			it.at, it.id = at, integrity.PayloadID{Topic: topic, Base: id, IsPart: true, Part: uint32(number), Index: index}
			return add(it)
		})
	}
	if err != nil {
		return cmp.Or(failed, err)
	}
	return flush()
}

// locate finds a local copy of a live payload, and links its pack into the new generation.
func (g *gathering) locate(it *item) error {
	for i, d := range g.donors {
		if it.liveBytes == 0 || it.present() {
			break
		}
		at, err := d.find(it)
		if err != nil && d.setAside() && d.index == nil {
			if err := g.reindex(d, g.v.Store.IndexDir(i)); err != nil {
				return err
			}
			at, err = d.find(it)
		}
		if err != nil {
			return fmt.Errorf("reading this node's store: %s", err.Error()) // not the snapshot's corruption
		}
		if at.Length == 0 {
			continue
		}
		l := d.links[at.Pack]
		if l == nil && g.writing {
			continue // the first pass could not read this row, and new packs have taken numbers since
		}
		if l == nil {
			// A pack keeps its name if it can, so that an operator can put a missing one back.
			to := at.Pack
			for g.linked[to] {
				to++
			}
			g.linked[to] = true
			g.v.Store.Packs.Reserve(to)
			l = d.link(at.Pack, to, g.v.Store.Packs.Path(to))
			l.trusted = g.sources.Intact && !d.setAside()
		}
		at.Pack = l.Number
		if it.link == nil || at.Within(l.present) {
			it.local, it.link = at, l
		}
	}
	return nil
}

// resolve reuses or fetches the payloads of a batch.
func (g *gathering) resolve(items []*item) error {
	var local, compare, fetch []*item
	for _, it := range items {
		switch g.need -= it.need(); {
		case it.liveBytes == 0:
			g.setLocation(it, pack.Location{})
		case it.present() && it.link.trusted:
			g.reuse(it)
		case it.present():
			local = append(local, it)
		default:
			fetch = append(fetch, it)
		}
	}
	ahead := g.v.Store.Packs.NewReadAhead()
	slices.SortFunc(local, func(a, b *item) int { return a.local.Compare(b.local) })
	for _, it := range local {
		payload, _ := ahead.Read(it.id.Topic, it.id.Base, it.local) // after an error it is fetched
		switch payload = it.canonical(payload); {
		case payload == nil:
			fetch = append(fetch, it)
		case it.local.SameEntry(it.at):
			g.reuse(it)
		default:
			it.sum, compare = xxhash.Sum64(payload), append(compare, it)
		}
	}
	for items := range requests(compare, compareBytes) {
		sums, err := g.sender.ask(items, 0, 0)
		if err != nil {
			return err
		}
		for i, it := range items {
			// If the sender cannot read its copy, this one may be the last.
			if sums[i].size == 0 || sums[i].sum == it.sum {
				g.reuse(it)
			} else {
				it.link, fetch = nil, append(fetch, it)
			}
		}
	}
	if err := g.fetch(fetch); err != nil {
		return err
	}
	if len(g.unreadable) >= unreadableMax {
		if err := g.settleUnreadable(); err != nil {
			return err
		}
	}
	return g.commit()
}

// requests sorts items by the sender's locations, and yields runs of one item or up to limit bytes.
func requests(items []*item, limit int) iter.Seq[[]*item] {
	slices.SortFunc(items, func(a, b *item) int { return a.at.Compare(b.at) })
	return func(yield func([]*item) bool) {
		for len(items) > 0 {
			n := 0
			for size := 0; n < len(items); n++ {
				size += max(int(items[n].at.Length), requestItemBytes)
				if size > limit && n > 0 {
					break
				}
			}
			if !yield(items[:n]) {
				return
			}
			items = items[n:]
		}
	}
}

// fetch copies payloads from the sender.
func (g *gathering) fetch(items []*item) error {
	for items := range requests(items, supplyBytes) {
		responses, err := g.sender.ask(items, 0, supplyBytes)
		if err != nil {
			return err
		}
		size := int64(0)
		for _, r := range responses {
			size += int64(r.size)
		}
		// The estimate was too low if local copies are damaged, or something else fills the disk.
		if room := g.sources.Room(); size > room {
			return integrity.CheckRoom(size+max(g.need, 0), room)
		}
		g.FetchedBytes += size
		g.sources.Report(progress.Copy, g.FetchedBytes, g.lacking)
		for i, it := range items {
			if responses[i].size == 0 {
				g.unreadable = append(g.unreadable, it)
				continue
			}
			payload, err := g.sender.complete(it, responses[i])
			if err == nil {
				err = g.write(it, payload)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// settleUnreadable finds a location for each payload that the sender could not read. In order of
// preference that is a copy in a set-aside pack, this node's damaged copy, or a placeholder.
func (g *gathering) settleUnreadable() error {
	left := make(map[[2]uint64][]*item)
	for _, it := range g.unreadable {
		name := [2]uint64{it.id.Topic, it.id.Base}
		left[name] = append(left[name], it)
	}
	for _, d := range g.donors[1:] {
		if err := g.salvage(d, left); err != nil {
			return err
		}
	}
	for _, it := range g.unreadable {
		switch {
		case !slices.Contains(left[[2]uint64{it.id.Topic, it.id.Base}], it):
			continue
		case !g.sources.Placeholders:
			return fmt.Errorf("the sender cannot read its %s, and repair is disabled here", pack.Name(it.at.Pack))
		case it.link == nil:
			at, err := g.v.Store.Packs.Placeholder(it.at.Length, it.expiry, len(g.donors) > 1)
			if err != nil {
				return err
			}
			g.setLocation(it, at)
		case it.link.err != nil:
			return fmt.Errorf("keeping what may be the last copy of a payload: %w", it.link.err)
		default:
			g.v.Store.Packs.Adopt(it.link.File, it.local, it.expiry)
			g.setLocation(it, it.local)
		}
		g.Unreadable++
	}
	g.unreadable = nil
	return nil
}

// salvage searches a donor's packs without its rows, copies the payloads of left that it finds, and
// removes them from left, whose keys are topic and base.
func (g *gathering) salvage(d *donor, left map[[2]uint64][]*item) error {
	packs := d.st.NewPacks(d.dir)
	defer packs.Close()
	names, _ := d.st.Config.FS.List(d.dir) // a directory that cannot be listed has nothing to offer
	for _, name := range names {
		number, ok := pack.Number(name)
		if !ok || len(left) == 0 {
			continue
		}
		if _, err := g.sender.ask(nil, 0, 0); err != nil {
			return err
		}
		err := packs.Walk(number, func(topic, base uint64, at pack.Location) error {
			name := [2]uint64{topic, base}
			if left[name] == nil {
				return nil
			}
			payload, _ := packs.Read(topic, base, at) // a damaged copy is skipped
			for i, it := range left[name] {
				if payload := it.canonical(payload); payload != nil {
					left[name] = slices.Delete(left[name], i, i+1)
					if len(left[name]) == 0 {
						delete(left, name)
					}
					g.ReusedBytes += int64(len(payload))
					return g.write(it, payload)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (g *gathering) reuse(it *item) {
	g.ReusedBytes += int64(it.local.Length)
	g.v.Store.Packs.Adopt(it.link.File, it.local, it.expiry)
	g.setLocation(it, it.local)
}

// write appends a payload to a new pack.
func (g *gathering) write(it *item, payload []byte) error {
	to := g.blocks
	if it.id.IsPart {
		to = g.parts
	}
	at, err := to.Append(it.id.Topic, it.id.Base, len(payload), it.expiry, func(dst []byte) []byte {
		return append(dst, payload...)
	})
	g.setLocation(it, at)
	return err
}

func (g *gathering) setLocation(it *item, at pack.Location) {
	_ = g.batch.Set(it.key, at.Append(it.header), nil) // a write to an in-memory batch cannot fail
}

// commit syncs the finished packs, and writes their rows and the new locations.
func (g *gathering) commit() error {
	packs, err := g.v.Store.CheckpointPacks(g.batch, g.horizon.tick, nil)
	if err != nil {
		return err
	}
	defer g.batch.Reset()
	return cmp.Or(packs.Sync(), g.batch.Commit(pebble.NoSync))
}
