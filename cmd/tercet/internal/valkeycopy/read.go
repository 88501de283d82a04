package valkeycopy

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"
)

const (
	// batchBytes and batchElements are the target size of a page that is read and of a pipeline that is written.
	// An element has up to two arguments, and ElastiCache Serverless allows 3,999 in a command.
	batchBytes    = 512 << 10
	batchElements = 1998
)

// element is a part of a value, as the command that adds it.
type element struct {
	command
	// hints are further arguments that a comparison ignores: they change with time, or old servers do not report them.
	hints []string
}

func (e element) size() int { return sizeOf(e.args) }

func sizeOf(items []string) (n int) {
	for _, item := range items {
		n += len(item)
	}
	return n
}

type reader struct {
	*side
	key string
	// forTercet asks for commands that a Tercet cluster accepts.
	forTercet bool
	emit      func(element) error
	// destination is the server that will run the commands, or nil in a comparison.
	destination *side
	// leftOut, unless nil, is told of state that only Tercet stores, and warn of other state that
	// does not work in a copy.
	leftOut func(what string)
	warn    func(text string)
	// skipEntries reads a stream as if it had no entries.
	skipEntries bool
	// plainScores is set once a sorted set has a score that is no geohash.
	plainScores bool
	// largest is the size of the largest reply so far.
	largest int
}

// do is side.do, and tells the window the reply's size.
func (r *reader) do(ctx context.Context, key, name string, args ...string) valkey.ValkeyResult {
	result := r.side.do(ctx, key, name, args...)
	if reply, err := result.ToMessage(); err == nil {
		size := reply.CacheSize()
		r.largest = max(r.largest, size)
		r.window.notePage(size)
	}
	return result
}

// header is what a key has besides its elements.
type header struct {
	// kind is the reply to TYPE.
	kind string
	// expiresAt is in Unix milliseconds, or 0 for never.
	expiresAt int64
}

// errUnsupported is the error for a module's type.
var errUnsupported = errors.New("unsupported type")

func (r *reader) read(ctx context.Context) (h header, err error) {
	if h.kind, err = r.do(ctx, r.key, "TYPE").ToString(); err != nil {
		return h, err
	}
	switch h.kind {
	case "none":
		return h, nil
	case "string":
		err = r.readString(ctx)
	case "list":
		err = r.readList(ctx)
	case "set":
		err = r.scan(ctx, "SSCAN", func(members []string) error { return r.emitEach("SADD", members, 1) })
	case "zset":
		err = r.scan(ctx, "ZSCAN", r.emitScores)
		if err == nil && !r.plainScores && r.forTercet && !r.tercet && r.warn != nil {
			r.warn("its scores look like a geospatial index, and Tercet has no GEO commands")
		}
	case "hash":
		err = r.scan(ctx, "HSCAN", func(pairs []string) error { return r.emitFields(ctx, pairs) })
	case "stream":
		err = r.readStream(ctx)
	default:
		err = fmt.Errorf("%w %q", errUnsupported, h.kind)
	}
	if err != nil {
		return h, err
	}
	r.window.noteKey(r.largest)
	switch at, err := r.expiry(ctx); {
	case err != nil:
		return h, err
	case at == -2: // The key is gone, so its elements may be incomplete.
		h.kind = "none"
	case at > 0:
		h.expiresAt = at
	}
	return h, nil
}

// expiry is PEXPIRETIME.
func (r *reader) expiry(ctx context.Context) (int64, error) {
	if !r.noExpireTime.Load() {
		at, err := r.do(ctx, r.key, "PEXPIRETIME").AsInt64()
		if !isUnknownCommand(err) {
			return at, err
		}
		r.noExpireTime.Store(true)
	}
	left, err := r.do(ctx, r.key, "PTTL").AsInt64()
	if left >= 0 {
		left = min(left, expiryMax) + time.Now().UnixMilli()
	}
	return left, err
}

func (r *reader) add(name string, args ...string) error {
	return r.emit(element{command: command{name, args}})
}

func (r *reader) emitEach(name string, items []string, width int) error {
	for args := range slices.Chunk(items, width) {
		if err := r.add(name, args...); err != nil {
			return err
		}
	}
	return nil
}

// paginate calls page until it reports the end, and adapts count to the bytes that it returns. The first page is short,
// because elements may be huge. A page that the server refuses, perhaps for its size, is tried again with one element.
func paginate(page func(count int) (bytes int, more bool, err error)) error {
	for count := 8; ; {
		bytes, more, err := page(count)
		switch {
		case count > 1 && errors.As(err, new(pageError)) && isRefusal(err) && !endsRun(err):
			count = 1
		case err != nil || !more:
			return err
		default:
			count = max(min(4*count, batchElements, count*batchBytes/max(bytes, 1)), 1)
		}
	}
}

// pageError is an error from before any element of a page was emitted.
type pageError struct{ error }

func (e pageError) Unwrap() error { return e.error }

func (r *reader) readString(ctx context.Context) error {
	for offset := 0; ; offset += batchBytes {
		part, err := r.do(ctx, r.key, "GETRANGE", strconv.Itoa(offset), strconv.Itoa(offset+batchBytes-1)).ToString()
		if err == nil {
			err = r.add("APPEND", part)
		}
		if err != nil || len(part) < batchBytes {
			return err
		}
	}
}

func (r *reader) readList(ctx context.Context) error {
	next := 0
	return paginate(func(count int) (int, bool, error) {
		items, err := r.do(ctx, r.key, "LRANGE", strconv.Itoa(next), strconv.Itoa(next+count-1)).AsStrSlice()
		if err != nil {
			return 0, false, pageError{err}
		}
		next += len(items)
		return sizeOf(items), len(items) == count, r.emitEach("RPUSH", items, 1)
	})
}

func (r *reader) scan(ctx context.Context, name string, visit func([]string) error) error {
	var cursor uint64
	return paginate(func(count int) (int, bool, error) {
		page, err := r.do(ctx, r.key, name, strconv.FormatUint(cursor, 10), "COUNT", strconv.Itoa(count)).AsScanEntry()
		if err != nil {
			return 0, false, pageError{err}
		}
		cursor = page.Cursor
		for part := range slices.Chunk(page.Elements, 2*batchElements) { // COUNT is only a hint
			if err := visit(part); err != nil {
				return 0, false, err
			}
		}
		return sizeOf(page.Elements), cursor != 0, nil
	})
}

// emitScores writes each score in one form, since servers print the same number differently.
func (r *reader) emitScores(pairs []string) error {
	for pair := range slices.Chunk(pairs, 2) {
		score, err := strconv.ParseFloat(pair[1], 64)
		if err != nil {
			return err
		}
		// A geohash has 52 bits. Counters and times in milliseconds are below 2^44, as is only a
		// part of Antarctica.
		r.plainScores = r.plainScores || score < 1<<44 || score >= 1<<52 || score != math.Trunc(score)
		text := strconv.FormatFloat(score, 'g', -1, 64)
		if math.IsInf(score, 0) {
			text = strings.ToLower(text)
		} else if score == 0 {
			text = "0"
		}
		if err := r.add("ZADD", text, pair[0]); err != nil {
			return err
		}
	}
	return nil
}

func (r *reader) emitFields(ctx context.Context, pairs []string) error {
	if err := r.emitEach("HSET", pairs, 2); err != nil || len(pairs) == 0 || r.noFieldExpiry.Load() {
		return err
	}
	args := []string{"FIELDS", strconv.Itoa(len(pairs) / 2)}
	for pair := range slices.Chunk(pairs, 2) {
		args = append(args, pair[0])
	}
	times, err := r.do(ctx, r.key, "HPEXPIRETIME", args...).AsIntSlice()
	if isUnknownCommand(err) || r.tercet && isRefusal(err) && strings.Contains(err.Error(), "needs feature level") {
		r.noFieldExpiry.Store(true)
		return nil
	}
	for i, at := range times {
		if at != -1 && err == nil {
			// A field that has just expired (-2) gets a time in the past.
			err = r.add("HPEXPIREAT", strconv.FormatInt(max(at, 1), 10), "FIELDS", "1", pairs[2*i])
		}
	}
	return err
}
