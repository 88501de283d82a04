package kv

// endBytes bounds each end of a list.
const endBytes = 1024

// list is three trees in a row. The two ends are in the header, so most pushes and pops change only that row, whatever the length.
// Elements move between an end and the paged middle in batches. An element is the value of an entry without a key, or a tagged
// reference to a blob (list_blobs.go).
type list struct{ head, middle, tail tree }

// listOf and openList can be inlined, so the list stays on the caller's stack.
func (k *Keyspace) listOf(o *object) *list { return new(list).decode(k, o) }

func (k *Keyspace) openList(key []byte) *list { return new(list).open(k, key) }

func (l *list) open(k *Keyspace, key []byte) *list { return l.decode(k, k.openAs(key, KindList)) }

func (l *list) decode(k *Keyspace, o *object) *list {
	*l = list{head: tree{k: k, o: o}, middle: tree{k: k, o: o, paged: true}, tail: tree{k: k, o: o}}
	k.decodeTrees(o, &l.head, &l.middle, &l.tail)
	return l
}

func (l *list) len() int { return l.head.count + l.middle.count + l.tail.count }

// walk visits the elements with from <= index < to.
func (l *list) walk(from, to int, reverse bool, visit visitor) {
	parts := [3]*tree{&l.head, &l.middle, &l.tail}
	starts := [3]int{0, l.head.count, l.head.count + l.middle.count}
	for i := range parts {
		if reverse {
			i = len(parts) - 1 - i
		}
		if !parts[i].walk(from-starts[i], to-starts[i], reverse, visit) {
			return
		}
	}
}

// collect appends the elements of a range to b.
func (l *list) collect(b *batch, from, to int) {
	l.walk(from, to, false, func(e entry) bool {
		b.add(l.head.k, e)
		return true
	})
}

// splice replaces the elements with from <= index < to by b. The caller frees their blobs.
func (l *list) splice(from, to int, b batch) {
	for _, t := range [3]*tree{&l.head, &l.middle, &l.tail} {
		count := t.count
		if from <= count {
			t.splice(from, min(to, count), b)
			b = batch{}
		}
		from, to = max(from-count, 0), max(to-count, 0)
	}
}

// push adds b, which is in the list's order, at one end.
func (l *list) push(right bool, b batch) {
	if right {
		l.tail.splice(l.tail.count, l.tail.count, b)
	} else {
		l.head.splice(0, 0, b)
	}
}

// endRange returns the range of the first or last n of size elements.
func endRange(size int, last bool, n int) (from, to int) {
	if last {
		return size - n, size
	}
	return 0, n
}

// cut removes n elements at one end. If that empties the end, it is half filled from the middle.
func (l *list) cut(right bool, n int) {
	from, to := endRange(l.len(), right, n)
	l.splice(from, to, batch{})
	end := &l.head
	if right {
		end = &l.tail
	}
	if end.count > 0 {
		return
	}
	size, moved := 0, 0
	from, to = endRange(l.middle.count, right, endBytes/2)
	l.middle.walk(from, to, right, func(e entry) bool {
		size += len(e.value) + 3
		if size > endBytes/2 {
			return false
		}
		moved++
		return true
	})
	b := batch{entries: end.k.temp(size + entry{}.maxSize())}
	from, to = endRange(l.middle.count, right, moved)
	l.middle.collect(&b, from, to)
	l.middle.splice(from, to, batch{})
	end.splice(0, 0, b)
}

// replace makes b, which refers to no blob, the whole list, in constant time for the old elements.
func (l *list) replace(b batch) {
	l.head.reset()
	l.middle.reset()
	l.tail.reset()
	l.middle.paged = true
	l.push(true, b)
}

// save moves an end that is too large to the middle, and stores the header.
func (l *list) save() {
	if len(l.head.inline) > endBytes {
		l.middle.splice(0, 0, batch{l.head.inline, l.head.count})
		l.head.inline, l.head.count = nil, 0
	}
	if len(l.tail.inline) > endBytes {
		l.middle.splice(l.middle.count, l.middle.count, batch{l.tail.inline, l.tail.count})
		l.tail.inline, l.tail.count = nil, 0
	}
	l.head.k.saveTrees(l.head.o, KindList, &l.head, &l.middle, &l.tail)
}

func (l *list) replies(from, to int, reverse bool) []Value {
	values := l.head.k.Arena.newValues(l.head.k.capacity(to - from))
	l.walk(from, to, reverse, func(e entry) bool {
		if n := len(values); n < cap(values) && !e.tagged { // filling the zero value in place spares copying it
			l.head.k.reserve(len(e.value))
			values = values[:n+1]
			values[n].Type, values[n].Bytes = TypeBulk, e.value
		} else {
			values = append(values, l.reply(e))
		}
		return true
	})
	return values
}
