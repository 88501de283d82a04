package jobqueues

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// A source is a key that holds jobs of one state.
type source struct {
	state, key string
	shape      shape
	// holdsIDs is set if the elements are the IDs of jobs.
	holdsIDs bool
	// read returns an element's job. That is nil if the job is gone, or belongs to another queue or state.
	read func(e element) (*record, error)
}

// A shape is the type of a source's key, and the order in which it is read.
type shape uint8

const (
	// Pops do not move the elements of a list that is read from the end at which it grows, so none is missed.
	listFromLeft shape = iota
	listFromRight
	lowestScoreFirst
	highestScoreFirst
	hashFields
	oneString
)

// An element is an element of a list, a member of a sorted set, the name of a hash's field, or a string.
type element struct {
	text, score string
	// index counts from the end at which a list is read.
	index int64
}

// A record is a job that was read from a source.
type record struct {
	wire.Job
	element
	// stack, if set, reads the error's stack trace, and command returns the framework's own way to retry a failed job.
	stack, command func() string
	// input is set once a retrier has admitted the job.
	input
}

// due sets the due time of a record, which may be nil.
func (r *record) due(at time.Time) *record {
	if r != nil {
		r.DueAt = at
	}
	return r
}

var errUnreadable = errors.New("too large, or not in the framework's format")

// A cursor is a position in a queue's sources: skip elements behind from, which is a score or the cursor of HSCAN.
// A score stays valid while jobs before it are added and removed.
type cursor struct {
	source int
	skip   int64
	from   string
}

func (c cursor) String() string {
	return fmt.Sprintf("%d_%d_%s", c.source, c.skip, cmp.Or(c.from, "-"))
}

func parseCursor(text string) (c cursor, err error) {
	if text == "" {
		return c, nil
	}
	_, err = fmt.Sscanf(strings.ReplaceAll(text, "_", " "), "%d %d %s", &c.source, &c.skip, &c.from)
	if c.from == "-" {
		c.from = ""
	}
	from, fromErr := strconv.ParseFloat(cmp.Or(c.from, "0"), 64)
	if err != nil || fromErr != nil || math.IsNaN(from) || c.source < 0 || c.skip < 0 || c.skip > math.MaxInt64/2 || c.String() != text {
		return c, errs.New(errs.BadRequest, "cursor must be the next or first of an earlier response")
	}
	return c, nil
}

// pass moves the cursor behind the element that it points to.
func (c *cursor) pass(e element) {
	if e.score != "" && e.score != c.from {
		c.from, c.skip = e.score, 0
	}
	c.skip++
}

// length is nil if the key has another type or is on the upstream.
func (s *source) length(k *keys) count {
	return k.count([...]string{listFromLeft: "llen", listFromRight: "llen", lowestScoreFirst: "zcard", highestScoreFirst: "zcard",
		hashFields: "hlen", oneString: "exists"}[s.shape], s.key)
}

// page returns about n elements from the cursor on, or none at the end. It may move the cursor, but not past an element.
func (s *source) page(k *keys, c *cursor, n int64) (elements []element, ok bool) {
	itoa := func(n int64) string { return strconv.FormatInt(n, 10) }
	var texts []string
	switch s.shape {
	case listFromLeft:
		texts = k.texts("lrange", s.key, itoa(c.skip), itoa(c.skip+n-1))
	case listFromRight:
		texts = k.texts("lrange", s.key, itoa(-c.skip-n), itoa(-c.skip-1))
		slices.Reverse(texts)
	case lowestScoreFirst:
		return scored(k.texts("zrangebyscore", s.key, cmp.Or(c.from, "-inf"), "+inf", "withscores", "limit", itoa(c.skip), itoa(n)))
	case highestScoreFirst:
		return scored(k.texts("zrevrangebyscore", s.key, cmp.Or(c.from, "+inf"), "-inf", "withscores", "limit", itoa(c.skip), itoa(n)))
	case hashFields:
		texts = s.fields(k, c)
	case oneString:
		if c.skip > 0 {
			return nil, true
		}
		texts = k.texts("mget", s.key)
	}
	for i, text := range texts {
		elements = append(elements, element{text: text, index: c.skip + int64(i)})
	}
	return elements, texts != nil
}

func scored(texts []string) (elements []element, ok bool) {
	for pair := range slices.Chunk(texts, 2) {
		elements = append(elements, element{text: pair[0], score: pair[1]})
	}
	return elements, texts != nil
}

// fieldsPerRead is small, because HSCAN reads the values too, and a cursor depends on it.
const fieldsPerRead = "4"

// fields returns the rest of the first page of HSCAN that has any, or nil if it fails.
func (s *source) fields(k *keys, c *cursor) []string {
	for {
		reply, ok := k.call("hscan", s.key, cmp.Or(c.from, "0"), "count", fieldsPerRead, "novalues")
		if !ok {
			return nil
		}
		names, next := textsOf(reply.Items[1].Items), string(reply.Items[0].Bytes)
		if c.skip < int64(len(names)) || next == "0" {
			return names[min(c.skip, int64(len(names))):]
		}
		c.from, c.skip = next, 0
	}
}

// hashValue makes a function that reads a value the read of a source of the shape hashFields.
func hashValue(k *keys, key string, read func(value string) (*record, error)) func(element) (*record, error) {
	return func(e element) (*record, error) {
		switch value, ok := k.call("hget", key, e.text); {
		case !ok:
			return nil, errUnreadable
		case value.IsNull():
			return nil, nil
		default:
			return read(string(value.Bytes))
		}
	}
}
