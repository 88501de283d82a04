package consumer

import (
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

func (s *Set) add(c *Consumer) {
	if s.byName == nil {
		s.byName, s.byNumber = make(map[string]*Consumer), make(map[uint32]*Consumer)
	}
	s.byName[c.name], s.byNumber[c.number] = c, c
}

// See returns a consumer, creating it if need be, and records that it was seen.
func (s *Set) See(name string, wall int64) (c *Consumer, isNew bool) {
	c = s.byName[name]
	if c == nil {
		s.lastNumber++
		c, isNew = &Consumer{name: name, number: s.lastNumber, active: -1}, true
		s.add(c)
	}
	if c.seen != wall || isNew {
		c.seen, c.dirty, s.dirty = wall, true, true
	}
	return c, isNew
}

// MarkActive records that a consumer has received a message.
func (s *Set) MarkActive(c *Consumer, wall int64) {
	if c.active != wall {
		c.active, c.dirty, s.dirty = wall, true, true
	}
}

// Count adds n, which may be negative, to the messages that a number owns.
func (s *Set) Count(number uint32, n int) {
	if number != 0 {
		s.byNumber[number].pending += n
	}
}

// Delete deletes a consumer that owns no message.
func (s *Set) Delete(c *Consumer) {
	delete(s.byName, c.name)
	delete(s.byNumber, c.number)
	if c.stored {
		s.gone = append(s.gone, c.number)
	}
	s.dirty = true
}

// DeleteIdle deletes all consumers that own no message.
func (s *Set) DeleteIdle() {
	for _, number := range s.numbers() {
		if c := s.byNumber[number]; c.pending == 0 {
			s.Delete(c)
		}
	}
}

// CloneFrom fills an empty set with copies of another's consumers, for a script.
func (s *Set) CloneFrom(source *Set) {
	s.lastNumber = source.lastNumber
	copies := make([]Consumer, 0, len(source.byNumber))
	for _, c := range source.byNumber {
		copies = append(copies, *c)
		s.add(&copies[len(copies)-1])
	}
}

// CopyFrom is CloneFrom for a new group, whose consumers have yet to be stored and to be given their messages.
func (s *Set) CopyFrom(source *Set) {
	s.CloneFrom(source)
	for _, c := range s.byNumber {
		c.pending, c.dirty, c.stored = 0, true, false
	}
}

// MarkClean resets Dirty.
func (s *Set) MarkClean() { s.dirty = false }

// Save adds the changed consumers to a checkpoint.
func (s *Set) Save(st *store.Store, batch lsm.Batch, topic, group uint64) {
	for _, number := range s.gone {
		_ = batch.Delete(st.Key(store.RowConsumer, topic, group, uint64(number)), nil) // a batch in memory cannot fail
	}
	s.gone = nil
	for _, number := range s.numbers() {
		if c := s.byNumber[number]; c.dirty {
			c.dirty, c.stored = false, true
			st.Put(batch, c.appendRow(st.RowBuf[:0]), store.RowConsumer, topic, group, uint64(number))
		}
	}
}

// LoadLastNumber restores LastNumber, which the group's row has.
func (s *Set) LoadLastNumber(number uint32) { s.lastNumber = number }

// Load adds a stored consumer. With numberOnly, all consumers share one value, so that checking a snapshot takes
// little memory.
func (s *Set) Load(number uint32, row []byte, numberOnly bool) error {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return store.RowError(store.RowConsumer, v)
	}
	c := &Consumer{number: number, name: r.Text(), seen: r.Varint(), active: r.Varint(), stored: true}
	switch shared := s.byName[""]; {
	case r.Err() != nil:
	case !numberOnly:
		s.add(c)
	case shared != nil:
		s.byNumber[number] = shared
	default:
		s.add(&Consumer{number: number})
	}
	return r.Err()
}
