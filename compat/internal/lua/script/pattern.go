package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"
)

const (
	capturesMax = 32 // Lua's limit
	// patternDepthMax bounds the items of a pattern that can be backtracked into at one time.
	patternDepthMax = 1000
	noMatch         = -1
)

// The end of a capture that has none.
const (
	captureOpen     = -1
	capturePosition = -2
)

// matcher matches a Lua pattern by backtracking and counts each step as an instruction. gopher-lua's cannot be interrupted.
type matcher struct {
	call
	subject, pattern string
	anchored         bool
	// start and end delimit the last match.
	start, end int
	captures   [capturesMax]struct{ start, end int }
	count      int
}

func (c call) matcher() matcher {
	m := matcher{call: c, subject: c.stringArg(1)}
	m.pattern, m.anchored = strings.CutPrefix(c.stringArg(2), "^")
	return m
}

// search finds the first match that starts at or after from.
func (m *matcher) search(from int) bool {
	for m.start = from; m.start <= len(m.subject); m.start++ {
		m.count = 0
		m.end = m.match(m.start, m.pattern, 0)
		if m.end != noMatch {
			return true
		}
		if m.anchored {
			break
		}
	}
	return false
}

// match returns the end of the match of pattern at position i of the subject.
func (m *matcher) match(i int, pattern string, depth int) int {
	if depth > patternDepthMax {
		m.fail("pattern too complex")
	}
	for m.work(1); pattern != "" && i != noMatch; m.work(1) {
		switch {
		case pattern[0] == '(':
			return m.openCapture(i, pattern[1:], depth)
		case pattern[0] == ')':
			return m.closeCapture(i, pattern[1:], depth)
		case pattern == "$":
			if i < len(m.subject) {
				return noMatch
			}
			return i
		case strings.HasPrefix(pattern, "%b"):
			if len(pattern) < 4 {
				m.fail("unbalanced pattern")
			}
			i, pattern = m.balanced(i, pattern[2], pattern[3]), pattern[4:]
		case strings.HasPrefix(pattern, "%f"):
			i, pattern = m.frontier(i, pattern[2:])
		case len(pattern) > 1 && pattern[0] == '%' && isDigit(pattern[1]):
			i, pattern = m.backReference(i, int(pattern[1])-'1'), pattern[2:]
		default:
			class, rest := m.cutClass(pattern)
			if rest != "" && strings.IndexByte("?*+-", rest[0]) >= 0 {
				return m.repetition(i, class, rest[0], rest[1:], depth)
			}
			if !m.accepts(class, i) {
				return noMatch
			}
			i, pattern = i+1, rest
		}
	}
	return i
}

func (m *matcher) repetition(i int, class string, quantifier byte, rest string, depth int) int {
	if quantifier == '-' {
		for ; ; i++ {
			if end := m.match(i, rest, depth+1); end != noMatch || !m.accepts(class, i) {
				return end
			}
		}
	}
	longest := i
	for m.accepts(class, longest) && (quantifier != '?' || longest == i) {
		longest++
	}
	if quantifier == '+' {
		i++
	}
	for ; longest >= i; longest-- {
		if end := m.match(longest, rest, depth+1); end != noMatch {
			return end
		}
	}
	return noMatch
}

func (m *matcher) openCapture(i int, rest string, depth int) int {
	if m.count == capturesMax {
		m.fail("too many captures")
	}
	capture := &m.captures[m.count]
	capture.start, capture.end = i, captureOpen
	if strings.HasPrefix(rest, ")") {
		capture.end, rest = capturePosition, rest[1:]
	}
	m.count++
	end := m.match(i, rest, depth+1)
	if end == noMatch {
		m.count--
	}
	return end
}

func (m *matcher) closeCapture(i int, rest string, depth int) int {
	n := m.count - 1
	for n >= 0 && m.captures[n].end != captureOpen {
		n--
	}
	if n < 0 {
		m.fail("invalid pattern capture")
	}
	m.captures[n].end = i
	end := m.match(i, rest, depth+1)
	if end == noMatch {
		m.captures[n].end = captureOpen
	}
	return end
}

func (m *matcher) balanced(i int, opening, closing byte) int {
	if i == len(m.subject) || m.subject[i] != opening {
		return noMatch
	}
	level := 1
	for i++; i < len(m.subject); i++ {
		m.work(1)
		switch m.subject[i] {
		case closing:
			level--
			if level == 0 {
				return i + 1
			}
		case opening:
			level++
		}
	}
	return noMatch
}

func (m *matcher) frontier(i int, pattern string) (int, string) {
	if !strings.HasPrefix(pattern, "[") {
		m.fail("missing '[' after '%%f' in pattern")
	}
	set, rest := m.cutClass(pattern)
	var before, after byte
	if i > 0 {
		before = m.subject[i-1]
	}
	if i < len(m.subject) {
		after = m.subject[i]
	}
	if inSet(set, before) || !inSet(set, after) {
		return noMatch, rest
	}
	return i, rest
}

func (m *matcher) backReference(i, n int) int {
	if n < 0 || n >= m.count || m.captures[n].end == captureOpen {
		m.fail("invalid capture index")
	}
	start, end := m.captures[n].start, m.captures[n].end
	if end == capturePosition || !m.hasPrefix(m.subject[i:], m.subject[start:end]) {
		return noMatch
	}
	return i + end - start
}

// cutClass splits a pattern after its first character class: a byte, an escape or a set.
func (m *matcher) cutClass(pattern string) (class, rest string) {
	size := 1
	switch pattern[0] {
	case '%':
		size++
		if size > len(pattern) {
			m.fail("malformed pattern (ends with '%%')")
		}
	case '[':
		if strings.HasPrefix(pattern, "[^") {
			size++
		}
		// A ']' in first place is a member.
		for first := size; size < len(pattern) && (size == first || pattern[size] != ']'); size++ {
			if pattern[size] == '%' {
				size++
			}
		}
		m.work(size / scanRate)
		size++
		if size > len(pattern) {
			m.fail("malformed pattern (missing ']')")
		}
	}
	return pattern[:size], pattern[size:]
}

// accepts reports whether the subject has a byte of class at position i.
func (m *matcher) accepts(class string, i int) bool {
	m.work(1 + len(class)/scanRate)
	if i >= len(m.subject) {
		return false
	}
	switch c := m.subject[i]; class[0] {
	case '.':
		return true
	case '%':
		return inEscape(class[1], c)
	case '[':
		return inSet(class, c)
	default:
		return class[0] == c
	}
}

func inSet(set string, c byte) bool {
	members, negated := strings.CutPrefix(set[1:len(set)-1], "^")
	for found := false; members != ""; {
		switch {
		case members[0] == '%' && len(members) > 1:
			found, members = inEscape(members[1], c), members[2:]
		case len(members) > 2 && members[1] == '-':
			found, members = members[0] <= c && c <= members[2], members[3:]
		default:
			found, members = members[0] == c, members[1:]
		}
		if found {
			return !negated
		}
	}
	return negated
}

func isDigit(c byte) bool  { return '0' <= c && c <= '9' }
func isLetter(c byte) bool { return 'a' <= c|0x20 && c|0x20 <= 'z' }

// inEscape reports whether c matches % followed by name, in the C locale.
func inEscape(name, c byte) bool {
	var found bool
	switch name | 0x20 {
	case 'a':
		found = isLetter(c)
	case 'c':
		found = c < ' ' || c == 0x7f
	case 'd':
		found = isDigit(c)
	case 'l':
		found = 'a' <= c && c <= 'z'
	case 'p':
		found = ' ' < c && c < 0x7f && !isLetter(c) && !isDigit(c)
	case 's':
		found = strings.IndexByte(spaces, c) >= 0
	case 'u':
		found = 'A' <= c && c <= 'Z'
	case 'w':
		found = isLetter(c) || isDigit(c)
	case 'x':
		found = isDigit(c) || 'a' <= c|0x20 && c|0x20 <= 'f'
	case 'z':
		found = c == 0
	default:
		return name == c
	}
	return found == (name >= 'a')
}

// capture returns capture n, counted from 0. In a pattern without captures, the whole match is the first.
func (m *matcher) capture(n int) lua.LValue {
	if n >= m.count {
		if n > 0 {
			m.fail("invalid capture index")
		}
		return lua.LString(m.subject[m.start:m.end])
	}
	capture := m.captures[n]
	switch capture.end {
	case captureOpen:
		m.fail("unfinished capture")
	case capturePosition:
		return integer(capture.start + 1)
	}
	return lua.LString(m.subject[capture.start:capture.end])
}

func (m *matcher) pushCaptures(atLeast int) int {
	n := max(m.count, atLeast)
	for i := range n {
		m.Push(m.capture(i))
	}
	return n
}

// offset returns where string.find and string.match begin.
func (m *matcher) offset() int {
	return min(max(fromStart(m.optionalInt(3, 1), len(m.subject))-1, 0), len(m.subject))
}

// resume returns where the search for the next match begins.
func (m *matcher) resume() int { return max(m.end, m.start+1) }

func stringFind(c call) int {
	m := c.matcher()
	from := m.offset()
	if text := c.stringArg(2); lua.LVAsBool(c.Get(4)) || c.isPlain(text) {
		if i := c.indexOf(m.subject[from:], text); i >= 0 {
			return c.result(integer(from+i+1), integer(from+i+len(text)))
		}
	} else if m.search(from) {
		return c.result(integer(m.start+1), integer(m.end)) + m.pushCaptures(0)
	}
	return c.result(lua.LNil)
}

// isPlain reports whether a pattern has no special character.
func (c call) isPlain(pattern string) bool {
	c.work(len(pattern) / 2)
	return !strings.ContainsFunc(pattern, func(r rune) bool { return strings.ContainsRune("^$*+?.([%-", r) })
}

func stringMatch(c call) int {
	if m := c.matcher(); m.search(m.offset()) {
		return m.pushCaptures(1)
	}
	return c.result(lua.LNil)
}

func stringGMatch(c call) int {
	subject, pattern, from := c.stringArg(1), c.stringArg(2), 0
	c.charge(2 * closureCost)
	topLevel := c.loading
	iterator := function("gmatch", func(c call) int {
		m := matcher{call: c, subject: subject, pattern: pattern}
		if !m.search(from) {
			return 0
		}
		if old := from; topLevel && c.instance != nil {
			c.record(func() { from = old })
		}
		from = m.resume()
		return m.pushCaptures(1)
	})
	held := new(lua.Upvalue) // It shows the strings to the mark phase.
	held.SetValue(&pin{values: []lua.LValue{c.Get(1), c.Get(2)}})
	iterator.Upvalues = []*lua.Upvalue{held}
	return c.result(iterator)
}

func stringGSub(c call) int {
	m, b := c.matcher(), c.buffer()
	switch c.Get(3).Type() {
	case lua.LTString, lua.LTNumber, lua.LTTable, lua.LTFunction:
	default:
		c.badArgument(3, "string/function/table expected")
	}
	most := c.optionalInt(4, len(m.subject)+1)
	if m.anchored {
		most = min(most, 1)
	}
	n, copied, held := 0, 0, &pin{}
	c.Push(held)
	for from := 0; n < most && m.search(from); from = m.resume() {
		b.add(m.subject[copied:m.start])
		held.bytes = cap(b.bytes)
		m.replace(&b, c.Get(3))
		n, copied = n+1, m.end
	}
	if n == 0 {
		return c.result(lua.LString(m.subject), integer(0))
	}
	b.add(m.subject[copied:])
	return c.result(b.value(), integer(n))
}

// replace appends the replacement for the last match.
func (m *matcher) replace(b *buffer, with lua.LValue) {
	var v lua.LValue
	switch with.Type() {
	case lua.LTTable:
		v = m.index(with, m.capture(0))
	case lua.LTFunction:
		m.Push(with)
		m.Call(m.pushCaptures(1), 1)
		v = m.Get(-1)
		m.Pop(1)
	default:
		template, _ := toString(with)
		m.expand(b, template)
		return
	}
	s, ok := toString(v)
	if lua.LVIsFalse(v) {
		s = m.subject[m.start:m.end]
	} else if !ok {
		m.fail("invalid replacement value (a %s)", v.Type())
	}
	b.add(s)
}

func (m *matcher) expand(b *buffer, template string) {
	for {
		m.work(1)
		literal, rest, found := m.cut(template, "%")
		b.add(literal)
		switch {
		case !found:
			return
		case rest == "":
			b.addByte(0) // Lua 5.1 copies the terminator of the C string.
			return
		case rest[0] == '0':
			b.add(m.subject[m.start:m.end])
		case isDigit(rest[0]):
			s, _ := toString(m.capture(int(rest[0] - '1')))
			b.add(s)
		default:
			b.addByte(rest[0])
		}
		template = rest[1:]
	}
}
