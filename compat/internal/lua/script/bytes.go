package script

import (
	"cmp"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// sliceBytes is the most that one call of an assembly routine is given. The runtime cannot preempt assembly, and the garbage
// collector stops every other goroutine while it waits.
const sliceBytes = 256 << 10

// appendSliced is append. b must have the capacity.
func (m *meter) appendSliced(b []byte, s string) []byte {
	for len(s) > sliceBytes {
		b, s = append(b, s[:sliceBytes]...), s[sliceBytes:]
		m.check()
	}
	return append(b, s...)
}

// compare is strings.Compare.
func (m *meter) compare(a, b string) int {
	for size := compareRate; len(a) > size && len(b) > size; size = min(2*size, sliceBytes) {
		m.spent += size / compareRate
		m.check()
		if order := strings.Compare(a[:size], b[:size]); order != 0 {
			return order
		}
		a, b = a[size:], b[size:]
	}
	m.work(min(len(a), len(b)) / compareRate)
	return cmp.Compare(a, b)
}

func (m *meter) hasPrefix(s, prefix string) bool {
	return len(s) >= len(prefix) && m.compare(s[:len(prefix)], prefix) == 0
}

// indexOf is strings.Index, whose worst case for a long text is quadratic.
func (m *meter) indexOf(s, text string) int {
	head := text[:min(len(text), 32)]
	for from := 0; from+len(text) <= len(s); {
		window := s[from:min(from+sliceBytes+len(head), len(s))]
		i := strings.Index(window, head)
		if i < 0 {
			m.spent += len(window) / scanRate
			from += sliceBytes
		} else {
			m.spent += 1 + i/scanRate
			from += i
			if m.hasPrefix(s[from:], text) {
				return from
			}
			from++
		}
		m.check()
	}
	return -1
}

// cut is strings.Cut.
func (m *meter) cut(s, separator string) (before, after string, found bool) {
	if i := m.indexOf(s, separator); i >= 0 {
		return s[:i], s[i+len(separator):], true
	}
	return s, "", false
}

// buffer builds a string and charges for its growth.
type buffer struct {
	machine *machine
	bytes   []byte
}

func (b *buffer) reserve(n int) {
	if n > cap(b.bytes)-len(b.bytes) {
		b.grow(n)
	}
}

func (b *buffer) grow(n int) {
	m, old := b.machine, cap(b.bytes)
	size := max(len(b.bytes)+n, old+min(old, max(old/4, 1<<20)), 32)
	m.charge(size)
	b.bytes = m.appendSliced(make([]byte, 0, size), asString(b.bytes))
	m.heap.pending = max(m.heap.pending-old, size) // The old bytes are garbage.
}

func (b *buffer) add(s string) {
	b.reserve(len(s))
	b.bytes = b.machine.appendSliced(b.bytes, s)
}

func (b *buffer) addByte(c byte) {
	b.reserve(1)
	b.bytes = append(b.bytes, c)
}

// addEscaped adds s, and replaces each byte that has an entry in escapes.
func (b *buffer) addEscaped(s string, escapes *[256]string) {
	b.machine.work(len(s) / scanRate)
	b.reserve(len(s) + 1)
	copied := 0
	for i := range len(s) {
		if escape := escapes[s[i]]; escape != "" {
			b.machine.work(1)
			b.add(s[copied:i])
			b.add(escape)
			copied = i + 1
		}
	}
	b.add(s[copied:])
}

// Write implements io.Writer.
func (b *buffer) Write(p []byte) (int, error) {
	b.add(asString(p))
	return len(p), nil
}

// WriteByte implements io.ByteWriter.
func (b *buffer) WriteByte(c byte) error {
	b.addByte(c)
	return nil
}

func (b *buffer) finish() string {
	b.machine.heap.track(asString(b.bytes[:cap(b.bytes)]))
	return asString(b.bytes)
}

func (b *buffer) value() lua.LValue { return b.machine.stringValue(b.finish()) }
