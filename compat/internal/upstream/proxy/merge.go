package proxy

import (
	"bytes"
	"fmt"
	"strconv"
	"sync"

	"tercet.dev/tercet/compat/resp"
)

// merger merges the replies of several shards into one.
type merger struct {
	s      Reply
	policy string
	// shard is the position of the shard that a SCAN is reading. Other commands use neither field.
	shard   uint64
	cursors cursorFormat
	// routes is set for a command on all keys. replies then holds those of targets to the command,
	// and after them those to CLUSTER NODES.
	routes  *routes
	targets []int

	mu      sync.Mutex
	left    int
	replies [][]byte
}

// take stores one shard's reply. After the last one it puts the merged reply in the client's reply queue, and reports whether the goroutine
// that writes to the client must be woken.
func (f *merger) take(part int, reply []byte) bool {
	f.mu.Lock()
	f.replies[part] = reply
	f.left--
	left := f.left
	f.mu.Unlock()
	return left == 0 && f.s.Fill(f.merged())
}

func (f *merger) merged() []byte {
	var nodes [][]byte
	if f.routes != nil {
		f.replies, nodes = f.replies[:len(f.targets)], f.replies[len(f.targets):]
	}
	first := f.replies[0]
	var failed, succeeded []byte
	for _, r := range f.replies {
		if r[0] == '-' || r[0] == '!' {
			failed = r
		} else {
			succeeded = r
		}
	}
	switch {
	case f.policy == "one_succeeded" && succeeded != nil:
		return succeeded
	case failed != nil:
		return failed
	}
	for i, reply := range nodes {
		if !f.routes.confirmedBy(f.targets[i], string(reply)) {
			return []byte("-" + errUncovered + "\r\n")
		}
	}
	switch f.policy {
	case "scan":
		return f.scanned(first)
	case "first":
		for _, r := range f.replies {
			if !bytes.HasPrefix(r, []byte("$-1")) && r[0] != '_' {
				return r
			}
		}
		return first
	case "all_succeeded", "special":
		return first
	case "agg_sum", "agg_min", "agg_max":
		return f.aggregated()
	case "agg_logical_and", "agg_logical_or":
		return f.logical()
	}
	return f.joined()
}

// scanned rewrites the cursor in a shard's SCAN reply so that it also identifies the shard with which to continue.
func (f *merger) scanned(reply []byte) []byte {
	head, rest, ok := bytes.Cut(reply, []byte("\r\n"))
	_, rest, ok2 := bytes.Cut(rest, []byte("\r\n"))
	number, rest, ok3 := bytes.Cut(rest, []byte("\r\n"))
	cursor, err := strconv.ParseUint(string(number), 10, 64)
	if !ok || !ok2 || !ok3 || err != nil || string(head) != "*2" {
		return reply
	}
	shard := f.shard
	if cursor == 0 {
		shard++
	}
	if shard < f.cursors.shards {
		if cursor, ok = f.cursors.pack(cursor, shard); !ok {
			return []byte("-ERR the upstream's cursor is too large to be passed on\r\n")
		}
	}
	var b resp.Buffer
	b.Array(2)
	b.Uint(cursor)
	b.Raw(rest)
	return b.B
}

// aggregated returns the sum, minimum or maximum of integer replies, element by element for arrays.
func (f *merger) aggregated() []byte {
	lines := bytes.SplitAfter(f.replies[0], []byte("\r\n"))
	for _, r := range f.replies[1:] {
		other := bytes.SplitAfter(r, []byte("\r\n"))
		if len(other) != len(lines) {
			return f.replies[0]
		}
		for i, line := range lines {
			if len(line) == 0 || line[0] != ':' {
				continue
			}
			a, err1 := strconv.ParseInt(string(bytes.TrimSpace(line[1:])), 10, 64)
			b, err2 := strconv.ParseInt(string(bytes.TrimSpace(other[i][1:])), 10, 64)
			if err1 != nil || err2 != nil || other[i][0] != ':' {
				return f.replies[0]
			}
			switch f.policy {
			case "agg_sum":
				a += b
			case "agg_min":
				a = min(a, b)
			default:
				a = max(a, b)
			}
			lines[i] = fmt.Appendf(nil, ":%d\r\n", a)
		}
	}
	return bytes.Join(lines, nil)
}

// logical combines arrays of 0 and 1 element by element, with AND or OR.
func (f *merger) logical() []byte {
	lines := bytes.SplitAfter(f.replies[0], []byte("\r\n"))
	for _, r := range f.replies[1:] {
		other := bytes.SplitAfter(r, []byte("\r\n"))
		if len(other) != len(lines) {
			return f.replies[0]
		}
		for i := 1; i < len(lines); i++ {
			if len(lines[i]) != 4 || len(other[i]) != 4 {
				continue
			}
			if set := f.policy == "agg_logical_or"; (other[i][1] == '1') == set {
				lines[i] = other[i]
			}
		}
	}
	return bytes.Join(lines, nil)
}

// joined concatenates array, set or map replies.
func (f *merger) joined() []byte {
	count := int64(0)
	var all []byte
	for _, r := range f.replies {
		head, rest, _ := bytes.Cut(r, []byte("\r\n"))
		n, err := strconv.ParseInt(string(head[1:]), 10, 64)
		if err != nil || r[0] != f.replies[0][0] || r[0] != '*' && r[0] != '~' && r[0] != '%' {
			return f.replies[0]
		}
		count += max(n, 0)
		all = append(all, rest...)
	}
	return append(fmt.Appendf(nil, "%c%d\r\n", f.replies[0][0], count), all...)
}
