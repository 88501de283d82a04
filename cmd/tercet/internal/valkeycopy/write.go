package valkeycopy

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/valkey-io/valkey-go"
)

// temporaryMark is part of the name of every temporary key.
const temporaryMark = ":tercet-copy-tmp:"

func isTemporary(key string) bool {
	return strings.HasSuffix(strings.TrimRight(key, "0123456789"), temporaryMark)
}

// stemBytesMax bounds the part of a temporary name that comes from its key. The name then fits
// every server's limit, of which ElastiCache Serverless has the lowest, 4 KiB.
const stemBytesMax = 1024

// temporaryName returns a key under which to build key. Each attempt has its own, because the commands of a failed one may still
// arrive. It begins like key, to stay within ACL patterns. In cluster mode it must be in the same slot, which a hash tag ensures
// if there can be one.
func (s *side) temporaryName(key string) (name string) {
	n := rand.Uint64()
	suffix := func() string { n++; return temporaryMark + strconv.FormatUint(n, 10) }
	stem := key[:min(len(key), stemBytesMax)]
	name = stem + suffix()
	if !s.cluster {
		return name
	}
	_ = s.use(func(c valkey.Client) error { // If this fails, so does the next command.
		want := slotOf(c.B(), key)
		if slotOf(c.B(), name) != want {
			name = stem + "{" + stem + "}" + suffix()
		}
		for slotOf(c.B(), name) != want {
			name = stem + suffix()
		}
		return nil
	})
	return name
}

// removeTemporaries deletes what failed attempts and interrupted runs have left of the keys that match.
func (c *copier) removeTemporaries(ctx context.Context, db *database) error {
	db.littered.Store(false)
	return retry(ctx, func() error {
		return db.to.forEachKey(ctx, selection{match: c.Match + "*" + temporaryMark + "*"}, func(int) {}, func(ctx context.Context, key string) error {
			if !isTemporary(key) {
				return nil
			}
			return db.to.do(ctx, key, "UNLINK").Error()
		})
	})
}

// variadic are the commands that take any number of elements.
var variadic = map[string]bool{"RPUSH": true, "SADD": true, "ZADD": true, "HSET": true}

// writer sends elements to a key in batches.
type writer struct {
	*side
	key             string
	batch           []command
	elements, bytes int
	// sent is set once the key may exist.
	sent bool
}

func (w *writer) add(e element) {
	if last := len(w.batch) - 1; last >= 0 && variadic[e.name] && w.batch[last].name == e.name {
		w.batch[last].args = append(w.batch[last].args, e.args...)
	} else {
		w.batch = append(w.batch, command{e.name, slices.Concat(e.args, e.hints)})
	}
	w.elements, w.bytes = w.elements+1, w.bytes+e.size()
}

func (w *writer) full() bool { return w.elements >= batchElements || w.bytes >= batchBytes }

func (w *writer) flush(ctx context.Context) error {
	if len(w.batch) == 0 {
		return nil
	}
	_, err := w.pipeline(ctx, w.key, w.batch...)
	w.batch, w.elements, w.bytes, w.sent = nil, 0, 0, true
	return err
}

// transfer builds a copy of key under a temporary name, and renames it. It overwrites only if told to, and then returns
// errGone if the copy has expired and left the old version in place.
func (c *copier) transfer(ctx context.Context, db *database, key string, overwrite bool) error {
	w := writer{side: db.to, key: db.to.temporaryName(key)}
	large := false
	defer func() {
		if large {
			<-c.large
		}
	}()
	r := c.reader(db, db.from, key, func(e element) error {
		w.add(e)
		if !w.full() {
			return nil
		}
		if !large {
			c.large <- struct{}{}
			large = true
		}
		return w.flush(ctx)
	})
	r.destination = db.to
	h, err := r.read(ctx)
	if err == nil && h.kind != "none" {
		if h.expiresAt > 0 {
			w.batch = append(w.batch, command{"PEXPIREAT", []string{strconv.FormatInt(h.expiresAt, 10)}})
		}
		if err = w.flush(ctx); err == nil {
			err = c.rename(ctx, db.to, w.key, key, overwrite)
		}
		if err == nil || errors.Is(err, errGone) {
			return err
		}
	}
	if w.sent && !endsRun(err) {
		err = errors.Join(err, db.to.do(ctx, w.key, "UNLINK").Error())
	}
	if w.sent && err != nil {
		db.littered.Store(true)
	}
	return err
}

// errAppeared says that the key was created meanwhile, perhaps by an earlier attempt whose outcome was unknown.
var errAppeared = errors.New("the key has appeared at the destination")

func (c *copier) rename(ctx context.Context, s *side, temporary, key string, overwrite bool) (err error) {
	if overwrite {
		err = s.renameOver(ctx, temporary, key)
	} else if renamed, failure := s.do(ctx, temporary, "RENAMENX", key).AsBool(); failure != nil {
		err = failure
	} else if !renamed {
		err = errAppeared
	}
	if refusedWith(err, "no such key") { // It has expired.
		if overwrite {
			return errGone
		}
		return nil
	}
	if err == nil {
		c.noteWrite(&c.report.Copied, key)
	}
	return err
}

// renameOver is RENAME, also onto an HTTP topic, which Tercet lets no command overwrite. It does without MULTI, which the
// user may not have.
func (s *side) renameOver(ctx context.Context, temporary, key string) error {
	err := s.do(ctx, temporary, "RENAME", key).Error()
	if !refusedWith(err, "WRONGTYPE") {
		return err
	}
	if err := s.do(ctx, key, "UNLINK").Error(); err != nil {
		return err
	}
	return s.do(ctx, temporary, "RENAME", key).Error()
}

var errSameServer = errors.New("source and destination are the same database, or one passes commands on to the other")

// checkApart writes a key to the destination and looks for it at the source. A server would otherwise compare equal to itself.
func (c *copier) checkApart(ctx context.Context, db *database) error {
	probe := db.to.temporaryName(literalPrefix(c.Match))
	same := false
	err := retry(ctx, func() (err error) {
		if err = db.to.do(ctx, probe, "SET", "", "PX", "60000").Error(); err == nil {
			same, err = db.from.exists(ctx, probe)
			err = errors.Join(err, db.to.do(ctx, probe, "UNLINK").Error())
		}
		return err
	})
	if same {
		return errSameServer
	}
	if refusedWith(err, "NOPERM") { // The user's key patterns may be narrower than Match.
		return nil
	}
	return err
}
