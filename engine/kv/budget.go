package kv

import (
	"fmt"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// A command's work is counted in bytes: what it reads or computes on, plus fixed amounts per row and per element. The count
// depends only on the rows, so all replicas reach the same verdict.
const (
	workMax     = 256 << 20
	rowWork     = 1024
	elementWork = 16
)

// SmallWork is the work of an ordinary command, which Budget.Spent does not count.
const SmallWork = 16 << 10

// Budget bounds the work of commands, and sums it up.
type Budget struct {
	// Command bounds the work of each command.
	Command int
	// Elements, unless it is 0, fails a read as soon as it expects more elements. Applied commands have
	// no such bound, because their work is part of the log format.
	Elements int
	// Skips, if set, bounds the deleted rows that reads pass. A scan with a cursor ends early, and any other read fails.
	Skips *Skips
	// Spent sums the work of each command beyond SmallWork, and Total all of it.
	Spent, Total int
	// Exceeded is set when a command has failed on Command, Elements, Skips or Keyspace.Room, and so has changed nothing.
	Exceeded bool
	// Memory is set where a command runs on one node only, and its changes can be discarded.
	Memory Memory
	// Unchecked is the memory that commands may have allocated since Memory was last asked.
	Unchecked int
	// Removal is set in a Transaction whose voters have a memory limit.
	Removal *Removal
}

// Memory bounds what commands allocate.
type Memory interface {
	// Fit returns an error unless n more bytes fit. The error ends the command, even after its first change.
	Fit(n int) error
}

// memoryStep is how much commands allocate between two calls of Memory.Fit.
const memoryStep = 4 << 20

// valueBytes is the size of a Value. Other elements that a command lists are no larger.
const valueBytes = 64

// allocate announces about n bytes of memory.
func (k *Keyspace) allocate(n int) {
	if b := k.Budget; b != nil && b.Memory != nil {
		b.allocate(n)
	}
}

func (b *Budget) allocate(n int) {
	b.Unchecked += n
	if b.Unchecked < memoryStep {
		return
	}
	b.Unchecked = 0
	if err := b.Memory.Fit(n); err != nil {
		panic(abort{err: err})
	}
}

// spend counts work. It ends a command that exceeds its budget before its first change. One that has begun to change rows always
// finishes, so it spends in advance for changes that its arguments do not bound.
func (k *Keyspace) spend(n int) {
	k.work += n
	switch b := k.Budget; {
	case k.changed:
	case b == nil && k.work > workMax:
		fail("ERR the command would process too much data at once: use smaller ranges or fewer keys")
	case b != nil && k.work > b.Command:
		b.Exceeded = true
		fail(fmt.Sprintf("ERR the command would process too much data at once (the limit is %d MiB): use smaller ranges or fewer keys", b.Command>>20))
	}
	k.allocate(n / 2) // what is spent in advance is at least twice the first allocation
}

// capacity returns the capacity for a slice that will probably get n elements. Growing a large slice takes twice its memory, and a copy that
// cannot be preempted. A command under the engine's lock starts small, since it may soon exceed its budget.
func (k *Keyspace) capacity(n int) int {
	if b := k.Budget; b != nil && b.Elements > 0 && n > b.Elements {
		b.exceed()
	}
	if k.Budget == nil || k.Budget.Command <= limits.StepWorkMax {
		return min(n, 1024)
	}
	n = min(n, k.Room/replyOverhead)
	k.allocate(n * valueBytes)
	return n
}

// expect ends a read under the engine's lock that will probably need more than its budget, before it has spent that in vain.
func (k *Keyspace) expect(work int) {
	if b := k.Budget; b != nil && b.Elements > 0 && k.work+work > b.Command {
		b.exceed()
	}
}

// exceed ends a read that is too large for the engine's lock.
func (b *Budget) exceed() {
	b.Exceeded = true
	panic(abort{err: errs.Of(errs.ReplyTooLarge)})
}

// A command such as SETBIT or PFADD counts up to editWorkMax for copying one or two chunks, which is
// much faster than decoding as many bytes of a collection. In a Transaction it is charged a
// fraction. Elsewhere the count is part of the log format.
const editWorkMax, editDiscount = 4 * chunkBytes, 32

func (k *Keyspace) inTransaction() bool {
	_, ok := k.Rows.(*Transaction)
	return ok
}

// charge adds the work of the command that has ended to the budget.
func (k *Keyspace) charge() {
	beyond := max(k.work-SmallWork, 0)
	if k.editing && k.work <= editWorkMax && k.inTransaction() {
		beyond /= editDiscount
	}
	if b := k.Budget; b != nil {
		b.Spent, b.Total = b.Spent+beyond, b.Total+k.work
	}
}
