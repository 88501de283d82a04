package longpoll

import (
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// popsFixture is a pops with lists of given lengths.
type popsFixture struct {
	Pops
	t       *testing.T
	lengths map[string]int
	ended   []*command.Op
	arrival time.Time
}

func newPopsFixture(t *testing.T) *popsFixture {
	f := &popsFixture{t: t, lengths: map[string]int{}, arrival: time.Now().Add(time.Hour)}
	f.Signal = func() {}
	f.Length = func(key proto.PopKey) (int, error) { return f.lengths[key.Name], nil }
	f.Empty = func(o *command.Op) { f.ended = append(f.ended, o) }
	f.Open()
	t.Cleanup(func() { f.Close() })
	return f
}

func (f *popsFixture) arrive(keys ...string) *command.Op {
	f.arrival = f.arrival.Add(time.Millisecond)
	o := &command.Op{Bytes: []byte("pop"), Since: f.arrival, WaitUntil: time.Now().Add(time.Hour)}
	for _, key := range keys {
		o.PopKeys = append(o.PopKeys, proto.PopKey{Name: key})
	}
	f.Add(o)
	return o
}

func (f *popsFixture) set(key string, length int) {
	f.lengths[key] = length
	f.Wake([]string{key})
}

// nextEntry checks which pops the next entry takes.
func (f *popsFixture) nextEntry(want ...*command.Op) {
	f.t.Helper()
	got, err := f.Take(nil)
	f.EndEntry()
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
	f.Add(a) // its element was gone
	f.nextEntry(a, b, c)
	late := f.arrive("other")
	f.set("other", 1)
	f.nextEntry()
	for _, o := range []*command.Op{a, b, c} {
		f.Remove(o)
	}
	f.nextEntry(late)
	f.Remove(late)
	if f.size.Load() != 0 || len(f.queues) != 0 {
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
	f.Remove(a)
	f.nextEntry(b)
	if len(f.ended) != 0 {
		t.Fatal("a pop timed out although its key has elements")
	}
	f.set("k", 0)
	f.Remove(b)
	f.nextEntry()
	if !slices.Equal(f.ended, []*command.Op{c}) {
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
