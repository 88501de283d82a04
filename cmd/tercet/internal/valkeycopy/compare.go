package valkeycopy

import (
	"context"
	"encoding/binary"
	"errors"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// state is the result of comparing one key.
type state int

const (
	equal state = iota
	different
	missing
	gone // from the source
)

// expirySlack is the difference in milliseconds up to which two expiry times are equal. Redis 6 tells only the time left.
const expirySlack = 2000

// expiryMax is the latest expiry time that Tercet's PEXPIREAT stores, in 36 million years. Later
// times are equal to it.
const expiryMax = 1 << 60

// digest stands for a key's value. It is a sum of the elements' hashes, so the order in which a scan returns them does not matter.
type digest struct {
	header
	elements, sum uint64
}

func (d *digest) add(e element) {
	var hash xxhash.Digest
	hash.Reset()
	number := func(n uint64) { _, _ = hash.Write(binary.LittleEndian.AppendUint64(make([]byte, 0, 8), n)) }
	if e.name == "RPUSH" || e.name == "APPEND" { // Their order is part of the value.
		number(d.elements)
	}
	_, _ = hash.WriteString(e.name)
	for _, arg := range e.args {
		number(uint64(len(arg)))
		_, _ = hash.WriteString(arg)
	}
	d.elements, d.sum = d.elements+1, d.sum+hash.Sum64()
}

func (d digest) equals(other digest) bool {
	if gap := min(d.expiresAt, expiryMax) - min(other.expiresAt, expiryMax); gap >= -expirySlack && gap <= expirySlack {
		other.expiresAt = d.expiresAt
	}
	return d == other
}

// reader returns a reader of one side of db, which reports its progress.
func (c *copier) reader(db *database, s *side, key string, emit func(element) error) *reader {
	return &reader{side: s, key: key, forTercet: db.to.tercet, emit: func(e element) error {
		if s == db.from {
			db.hadKeys.Store(true)
			c.update(func() { c.progress.Bytes += int64(e.size()) })
		}
		return emit(e)
	}}
}

// scope adjusts a comparison.
type scope struct {
	// warn, unless nil, is told what the copy lacks although it counts as equal.
	warn func(string)
	// skipEntries leaves out the entries of a stream.
	skipEntries bool
}

func (c *copier) digest(ctx context.Context, db *database, s *side, key string, in scope) (d digest, err error) {
	warn := in.warn
	r := c.reader(db, s, key, func(e element) error { d.add(e); return nil })
	var left []string
	r.warn, r.skipEntries = warn, in.skipEntries
	if warn != nil {
		r.leftOut = func(what string) { left = append(left, what) }
	}
	d.header, err = r.read(ctx)
	if err == nil && warn != nil && s.tercet && d.kind == "stream" {
		c.update(func() { c.report.Topics++ })
	}
	if err == nil && len(left) > 0 {
		warn("left out: " + strings.Join(left, "; "))
		c.differ(&c.report.Partial, s, key, "partial")
	}
	return d, err
}

// compare reads a key on both sides. It looks twice before it reports a difference, because a key or field may expire between
// the two reads, and a scan repeats elements if the server resizes its table.
func (c *copier) compare(ctx context.Context, db *database, key string, in scope) (state, error) {
	result := equal
	for range 2 {
		source, err := c.digest(ctx, db, db.from, key, in)
		if err != nil || source.kind == "none" {
			return gone, err
		}
		copied, err := c.digest(ctx, db, db.to, key, scope{skipEntries: in.skipEntries})
		switch {
		case err != nil && !errors.Is(err, errUnsupported):
			return different, err
		case copied.kind == "none":
			result = missing
		case !source.equals(copied):
			result = different
		default:
			return equal, nil
		}
		in.warn = nil
	}
	return result, nil
}

// warning is the scope of a comparison that shows its warnings.
func (c *copier) warning(db *database, key string) scope {
	return scope{warn: func(text string) { c.warn(db.from, key, text) }}
}

func (c *copier) compareKey(ctx context.Context, db *database, key string) error {
	var result state
	err := retry(ctx, func() (err error) {
		result, err = c.compare(ctx, db, key, c.warning(db, key))
		return err
	})
	switch {
	case endsRun(err):
		return err
	case err != nil:
		c.warn(db.from, key, "not compared: "+err.Error())
		fallthrough
	case result == different:
		c.differ(&c.report.Different, db.from, key, "different")
	case result == missing:
		c.differ(&c.report.Missing, db.from, key, "missing")
	case result == gone:
		return nil
	}
	c.update(func() { c.report.Keys++; db.hasKeys = true })
	return nil
}
