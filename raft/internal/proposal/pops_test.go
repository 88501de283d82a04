package proposal

import (
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
)

// popsFixture is a pops with lists of given lengths.
type popsFixture struct {
	pops
	t       *testing.T
	lengths map[string]int
	ended   []*op
	arrival time.Time
}

func newPopsFixture(t *testing.T) *popsFixture {
	f := &popsFixture{t: t, lengths: map[string]int{}, arrival: time.Now().Add(time.Hour)}
	f.signal = func() {}
	f.length = func(key engine.PopKey) (int, error) { return f.lengths[key.Name], nil }
	f.empty = func(o *op) { f.ended = append(f.ended, o) }
	f.open()
	t.Cleanup(func() { f.close() })
	return f
}

func (f *popsFixture) arrive(keys ...string) *op {
	f.arrival = f.arrival.Add(time.Millisecond)
	o := &op{request: request{cmd: []byte("pop"), since: f.arrival}, parkUntil: time.Now().Add(time.Hour)}
	for _, key := range keys {
		o.popKeys = append(o.popKeys, engine.PopKey{Name: key})
	}
	f.add(o)
	return o
}

func (f *popsFixture) set(key string, length int) {
	f.lengths[key] = length
	f.wake([]string{key})
}

// nextEntry checks which pops the next entry takes.
func (f *popsFixture) nextEntry(want ...*op) {
	f.t.Helper()
	got, err := f.take(nil)
	f.endEntry()
	if err != nil || !slices.Equal(got, want) {
		f.t.Fatalf("the entry takes %p, %v; want %p", got, err, want)
	}
}

func TestProposedPopIsNotOvertaken(t *testing.T) {
	f := newPopsFixture(t)
	a, b, c := f.arrive("k"), f.arrive("other", "k"), f.arrive("k")
	f.nextEntry()
	f.set("k", 1)
	f.nextEntry(a)
	f.set("k", 3)
	f.nextEntry()
	f.add(a) // its element was gone
	f.nextEntry(a, b, c)
	late := f.arrive("other")
	f.set("other", 1)
	f.nextEntry()
	for _, o := range []*op{a, b, c} {
		f.remove(o)
	}
	f.nextEntry(late)
	if f.remove(late); f.size.Load() != 0 || len(f.queues) != 0 {
		t.Errorf("%d pops and %d lines are left", f.size.Load(), len(f.queues))
	}
}

func TestPopTimesOutOnlyOnEmptyKeys(t *testing.T) {
	f := newPopsFixture(t)
	f.set("k", 2)
	a := f.arrive("k")
	f.nextEntry(a)
	b, c := f.arrive("k"), f.arrive("k")
	f.timeOut(b)
	f.timeOut(c)
	f.nextEntry()
	f.set("k", 1)
	f.remove(a)
	f.nextEntry(b)
	if len(f.ended) != 0 {
		t.Fatal("a pop timed out although its key has elements")
	}
	f.set("k", 0)
	f.remove(b)
	if f.nextEntry(); !slices.Equal(f.ended, []*op{c}) {
		t.Errorf("timed out: %p", f.ended)
	}
}

func TestOnlyNewPopsFailOnAnotherType(t *testing.T) {
	f := newPopsFixture(t)
	f.arrive("k")
	f.nextEntry()
	f.set("k", -1)
	f.nextEntry()
	f.nextEntry(f.arrive("other", "k"))
}
