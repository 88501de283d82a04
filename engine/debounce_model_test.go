package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
)

// edit is a delayed message of debounceModel.
type edit struct {
	proto.NewMessage
	id, replacedBy proto.MessageID
	debounceKey    string
	maxWait        time.Duration
	// due is its due time, since the start of its series, and deadline the earliest that a maximum wait has set.
	due, since, deadline int64
}

// debounceModel is one topic, whose consumer acknowledges everything at once.
type debounceModel struct {
	*testing.T
	l       *testLog
	r       *rand.Rand
	topic   string
	waiting []*edit
	stored  []*edit
	keys    map[string]bool // idempotency keys
	seen    map[string]int
}

func (m *debounceModel) newEdit() *edit {
	e := &edit{debounceKey: []string{"", "a", "a", "b", "c"}[m.r.IntN(5)]}
	delay := time.Duration(1+m.r.IntN(4)) * time.Second
	if e.debounceKey != "" && m.r.IntN(4) == 0 {
		e.maxWait = delay + time.Duration(m.r.IntN(3))*time.Second
	}
	e.NewMessage = debounced(fmt.Sprint(m.r.Uint32()), e.debounceKey, delay, e.maxWait)
	e.Deployment = []string{"", "", "blue"}[m.r.IntN(3)]
	e.Headers = append(e.Headers, proto.Header{Name: proto.HeaderKey, Value: fmt.Sprint(m.r.IntN(2))})
	if m.r.IntN(4) == 0 {
		e.Key = fmt.Sprint(m.r.IntN(10))
	}
	return e
}

func (m *debounceModel) store(e *edit, id proto.MessageID) {
	if e.Key != "" && m.keys[e.Deployment+"/"+e.Key] {
		want(m.T, "kind", id.Kind, proto.KindDuplicate)
		m.seen["duplicate"]++
		return
	}
	m.keys[e.Deployment+"/"+e.Key] = true
	now := m.l.now.Cluster
	e.id, e.due, e.since, e.deadline = id, now+e.Delay.Milliseconds(), now, 1<<62
	for i, old := range slices.Backward(m.waiting) {
		if e.debounceKey == "" || old.debounceKey != e.debounceKey || old.Deployment != e.Deployment {
			continue
		}
		if old.due > now {
			old.replacedBy, e.since, e.deadline = id, old.since, old.deadline
			m.waiting = slices.Delete(m.waiting, i, i+1)
			m.seen["replaced"]++
		}
		break
	}
	if e.maxWait > 0 {
		e.deadline = min(e.deadline, e.since+e.maxWait.Milliseconds())
	}
	if e.due > e.deadline {
		e.due = max(e.deadline, now+1)
		m.seen["maximum"]++
	}
	m.waiting, m.stored = append(m.waiting, e), append(m.stored, e)
}

// command returns a random command, and the function that applies its result to the model.
func (m *debounceModel) command() (proto.Command, func(proto.Result)) {
	switch n := m.r.IntN(60); {
	case n < 2:
		return []proto.Command{&proto.Purge{Topic: m.topic}, &proto.TopicDelete{Topic: m.topic}}[n], func(proto.Result) {
			m.waiting, m.stored, m.keys = nil, nil, map[string]bool{}
			m.seen["purged"]++
		}
	case n < 25 && len(m.stored) > 0:
		e := m.stored[len(m.stored)-1-m.r.IntN(min(len(m.stored), 4))]
		c := &proto.Delayed{Topic: m.topic, ID: e.id, Cancel: n < 8, Delay: time.Duration(m.r.IntN(4)) * 3 * time.Second}
		return c, func(res proto.Result) {
			i := slices.Index(m.waiting, e)
			want(m.T, "changed", res.Code == errs.OK, i >= 0)
			if i >= 0 && c.Cancel {
				m.waiting = slices.Delete(m.waiting, i, i+1)
				m.seen["cancelled"]++
			} else if i >= 0 {
				e.due = m.l.now.Cluster + c.Delay.Milliseconds()
				m.seen["rescheduled"]++
			}
		}
	}
	p, edits := &proto.Publish{Topic: m.topic}, make([]*edit, 1+m.r.IntN(5))
	for i := range edits {
		edits[i] = m.newEdit()
		p.Messages = append(p.Messages, edits[i].NewMessage)
	}
	if m.r.IntN(10) == 0 {
		p.Messages = append(p.Messages, debounced("outlasts its retention", "a", 2*time.Hour, 0))
		return p, func(res proto.Result) { want(m.T, "refused", res.Code, errs.BadRequest) }
	}
	return p, func(res proto.Result) {
		for i, e := range edits {
			m.store(e, res.Published.ID(i))
		}
	}
}

// check consumes what is due, and compares the rest.
func (m *debounceModel) check() (withKey int) {
	var due []string
	m.waiting = slices.DeleteFunc(m.waiting, func(e *edit) bool {
		if e.due <= m.l.now.Cluster {
			due = append(due, string(e.Body))
		}
		return e.due <= m.l.now.Cluster
	})
	got := m.l.consumeOrdered(m.topic)
	slices.Sort(got)
	slices.Sort(due)
	want(m.T, "delivered", fmt.Sprint(got), fmt.Sprint(due))
	stats, _, _ := m.l.e.StatsOf(m.topic, 0)
	want(m.T, "delayed", stats.Delayed, uint64(len(m.waiting)))
	for _, e := range m.waiting {
		want(m.T, "due in", m.l.timelineOf(m.topic, e.id).VisibleAt-m.l.now.Wall, e.due-m.l.now.Cluster)
		if e.debounceKey != "" {
			withKey++
		}
	}
	for _, e := range m.stored[max(len(m.stored)-8, 0):] {
		want(m.T, "replaced by", m.l.timelineOf(m.topic, e.id).ReplacedBy, e.replacedBy)
	}
	return withKey
}

//tier:models
func TestDebounceModel(t *testing.T) {
	runs := uint64(2)
	if campaign() {
		runs = 100
	}
	first := testenv.Seed(t)
	for seed := first; seed < first+runs; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runDebounceModel(t, rand.New(rand.NewPCG(seed, 8))) })
	}
}

func runDebounceModel(t *testing.T, r *rand.Rand) {
	o := Options{MemTableBytes: 1 << 20, indexBytes: 4 << 10, CheckpointDirtyBytes: 1} // checkpoints postpone most rewrites
	l, steady := openTest(t, o), openTest(t, o)                                        // steady makes no checkpoint
	defer l.close()
	defer steady.close()
	l.initLevel(feature.Level8)
	seen := map[string]int{}
	var topics []*debounceModel
	for _, name := range []string{"t", "u"} {
		topics = append(topics, &debounceModel{T: t, l: l, r: r, topic: name, keys: map[string]bool{}, seen: seen})
	}
	for step := range 200 {
		commands, applied := make([]proto.Command, 1+r.IntN(4)), make([]func(proto.Result), 4)
		for i := range commands {
			commands[i], applied[i] = topics[r.IntN(2)].command()
		}
		for i, res := range l.apply(commands...) {
			applied[i](res)
		}
		if r.IntN(6) == 0 {
			l.interrupt(r, o)
			if rowCount(t, l.e, store.RowSettled) > 0 {
				seen["postponed"]++
			}
			for _, en := range l.entries[len(steady.entries):] {
				steady.append(en)
			}
			want(t, "hash", l.fullHash(), steady.fullHash())
		}
		l.pass([]time.Duration{0, 1, 250, 500, 999, 1000}[r.IntN(6)] * time.Millisecond)
		withKey := topics[0].check() + topics[1].check()
		want(t, "indexed", l.e.shard.Delays.Debounced(), withKey)
		want(t, "counted", l.e.Totals().Replaced, uint64(seen["replaced"]))
		if t.Failed() {
			t.Fatalf("at step %d", step)
		}
	}
	want(t, fmt.Sprint("cases in ", seen), len(seen), 7)
	l.pass(2 * time.Hour)
	for range 2 {
		l.apply(&proto.Tick{})
		l.checkpoint()
	}
	want(t, "indexed after the expiry", l.e.shard.Delays.Debounced(), 0)
	want(t, "rows", rowCount(t, l.e, store.RowReplaced, store.RowSettled, store.RowDue, store.RowStaged, store.RowStagedIndex, store.RowChange), 0)
}

// interrupt makes a checkpoint, restarts with the rows of later entries on disk, or continues on a node that has installed a snapshot.
func (l *testLog) interrupt(r *rand.Rand, o Options) {
	var err error
	switch r.IntN(3) {
	case 0:
		l.checkpoint()
	case 1:
		err = l.e.shard.Store.Flush()
		l.close()
		l.open()
	default:
		l.checkpoint()
		next := openTest(l.t.(*testing.T), o)
		err = install(next.e, l.e, new(atomic.Uint64))
		l.close()
		l.e, l.o = next.e, next.o
	}
	if err != nil {
		l.t.Fatal(err)
	}
}
