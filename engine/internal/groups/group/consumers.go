package group

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Consumer is a named consumer. Times are wall-clock ms; active is -1 until its first delivery.
type Consumer struct {
	name          string
	num           uint32
	seen, active  int64
	pending       int
	dirty, stored bool
	// polled is the wall time of the last empty poll that this node answered without a log entry.
	// It is not replicated.
	polled int64
}

func (c *Consumer) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion)
	b = codec.AppendBytes(b, c.name)
	b = codec.AppendVarint(b, c.seen)
	return codec.AppendVarint(b, c.active)
}

func parseConsumer(num uint32, row []byte) (*Consumer, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowConsumer, v)
	}
	c := &Consumer{num: num, name: r.Text(), seen: r.Varint(), active: r.Varint(), stored: true}
	return c, r.Err()
}

func (g *Group) addConsumer(c *Consumer) {
	if g.Consumers == nil {
		g.Consumers, g.byNum = make(map[string]*Consumer), make(map[uint32]*Consumer)
	}
	g.Consumers[c.name], g.byNum[c.num] = c, c
}

func (gs *Set) loadConsumer(key, v []byte) error {
	tinc, _ := store.KeyPart(key, 0)
	ginc, _ := store.KeyPart(key, 1)
	num, _ := store.KeyPart(key, 2)
	t := gs.Topics.ByInc[tinc]
	if t == nil || Of(t).ByInc[ginc] == nil {
		return fmt.Errorf("consumer of unknown group %d: %w", ginc, proto.ErrMalformed)
	}
	c, err := parseConsumer(uint32(num), v)
	if err != nil {
		return err
	}
	if g := Of(t).ByInc[ginc]; gs.Store.Window == nil {
		g.addConsumer(c)
	} else if shared := g.Consumers[""]; shared != nil {
		g.byNum[c.num] = shared
	} else {
		g.addConsumer(&Consumer{num: c.num})
	}
	return nil
}

func (gs *Set) encodeConsumers(batch lsm.Batch, g *Group) {
	for _, num := range g.goneConsumers {
		_ = batch.Delete(gs.Store.Key(store.RowConsumer, g.Topic.Inc, g.Inc, uint64(num)), nil) // writes to an in-memory batch cannot fail
	}
	g.goneConsumers = nil
	for _, num := range g.consumerNumbers() {
		if c := g.byNum[num]; c.dirty {
			c.dirty, c.stored = false, true
			gs.Store.Put(batch, c.appendRow(gs.Store.RowBuf[:0]), store.RowConsumer, g.Topic.Inc, g.Inc, uint64(num))
		}
	}
}

func (g *Group) consumerNumbers() []uint32 {
	if len(g.byNum) == 0 {
		return nil
	}
	out := make([]uint32, 0, len(g.byNum))
	for num := range g.byNum {
		out = append(out, num)
	}
	slices.Sort(out)
	return out
}

// appendConsumers appends all consumers in their canonical form.
func (g *Group) appendConsumers(b []byte, drain func([]byte) []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(g.byNum)))
	for _, num := range g.consumerNumbers() {
		b = binary.AppendUvarint(b, uint64(num))
		b = drain(g.byNum[num].appendRow(b))
	}
	return b
}

// ConsumerNamed returns the consumer, creating it if needed, and updates its last-seen time.
func (g *Group) ConsumerNamed(name string, wall int64) (c *Consumer, isNew bool) {
	c = g.Consumers[name]
	if c == nil {
		g.consumerCount++
		c = &Consumer{name: name, num: g.consumerCount, active: -1}
		g.addConsumer(c)
		isNew = true
		if g.pager.gs != nil {
			g.pager.gs.Store.DirtyBytes.Add(int64(len(name)) + 64)
		}
	}
	if c.seen != wall || isNew {
		c.seen, c.dirty, g.dirty = wall, true, true
	}
	return c, isNew
}

// markActive records that the consumer received an entry at time wall.
func (c *Consumer) markActive(g *Group, wall int64) {
	if c.active != wall {
		c.active, c.dirty, g.dirty = wall, true, true
	}
}

// ConsumerInfos describes a group's consumers, sorted by name. The HTTP consumer is included while
// it holds a lease.
func (gs *Set) ConsumerInfos(g *Group, now int64) []proto.ConsumerInfo {
	counts := g.PendingBy(now)
	wall := gs.Store.Stamp.Wall + now - gs.Store.Stamp.Cluster
	var out []proto.ConsumerInfo
	for _, name := range order.SortedKeys(g.Consumers) {
		c := g.Consumers[name]
		seen := max(c.seen, c.polled)
		f := proto.ConsumerInfo{Name: name, Pending: counts[c.num], SeenAt: seen, ActiveAt: c.active, Idle: max(wall-seen, 0), Inactive: -1}
		if c.active >= 0 {
			f.Inactive = max(wall-c.active, 0)
		}
		out = append(out, f)
	}
	if counts[0] > 0 {
		f := proto.ConsumerInfo{Name: proto.HTTPConsumer, Pending: counts[0], SeenAt: wall, ActiveAt: wall}
		i := sort.Search(len(out), func(i int) bool { return out[i].Name > f.Name })
		out = slices.Insert(out, i, f)
	}
	return out
}

// EnsureConsumer returns the consumer for a read or claim, creating it if needed, or an error code.
func (gs *Set) EnsureConsumer(g *Group, name string) (*Consumer, errs.Code) {
	if name == proto.HTTPConsumer {
		return nil, errs.ReservedConsumer
	}
	if len(name) > limits.KeyBytesMax {
		return nil, errs.InvalidName
	}
	if !gs.MakeRoomForConsumer(g, name) {
		return nil, errs.TooManyConsumers
	}
	c, _ := g.ConsumerNamed(name, gs.Store.Stamp.Wall)
	return c, errs.OK
}

// MakeRoomForConsumer reports whether the named consumer exists or can be created. A full group
// first deletes its consumers with no pending entries, because some applications use a new name for
// each request. A deleted consumer is recreated by its next read.
func (gs *Set) MakeRoomForConsumer(g *Group, name string) bool {
	if g.Consumers[name] != nil || len(g.Consumers) < gs.ConsumersMax {
		return true
	}
	gs.Fold(g)
	for _, name := range order.SortedWhere(g.Consumers, func(k *Consumer) bool { return k.pending == 0 }) {
		g.removeConsumer(g.Consumers[name])
	}
	return len(g.Consumers) < gs.ConsumersMax
}

// removeConsumer removes a consumer that has nothing pending.
func (g *Group) removeConsumer(k *Consumer) {
	delete(g.Consumers, k.name)
	delete(g.byNum, k.num)
	if k.stored {
		g.goneConsumers = append(g.goneConsumers, k.num)
	}
	g.dirty = true
}

// DeleteConsumer removes a consumer, counts its pending entries as lost, and returns their number. With oneStep it may stop
// early, and the consumer then keeps the rest.
func (gs *Set) DeleteConsumer(g *Group, k *Consumer, oneStep bool) (n int) {
	gs.FinishCleanup(g)
	gs.Fold(g)
	owned := func(kind EntryKind, consumer uint32) bool { return kind.Pending() && consumer == k.num }
	r := Removal{To: order.Endless, Owner: k.num, Lost: proto.LostSkipped, Wanted: owned}
	if oneStep {
		n, _ = gs.removeStep(g, r)
	} else {
		n = g.RemoveAll(r)
	}
	if !oneStep || k.pending == 0 {
		g.removeConsumer(k)
	}
	gs.Topics.ScheduleDrop(g.Topic)
	gs.Store.DirtyBytes.Add(int64(24 * n))
	if g.hasWaiters {
		gs.RecheckWaiters(g)
	}
	return n
}

// seenEvery is how often, in milliseconds, an empty read refreshes a consumer's last-seen time.
// Applications delete consumers that look idle, along with their pending entries.
const seenEvery = 60_000

// Poll records an empty read that this node answers without a log entry. It returns false instead
// if the read must be applied, to refresh the replicated last-seen time.
func (c *Consumer) Poll(wall int64) bool {
	if wall-c.seen >= seenEvery {
		return false
	}
	c.polled = wall
	return true
}
