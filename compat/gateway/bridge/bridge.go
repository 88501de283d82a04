// Package bridge replicates a stream from one server to another over the Valkey protocol, for example between ElastiCache and a Tercet
// cluster, in either direction.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// Entries keep their IDs. The copy's position is stored at the destination in the same transaction as the entries, so a restarted bridge
// resumes exactly where the copy ends.
package bridge

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/go-hclog"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/compat/gateway/internal/tuple"
	"tercet.dev/tercet/internal/syncutil"
)

// Options configure a Bridge. From, To and Stream are required.
type Options struct {
	From, To gateway.Target
	// Stream is the key of the stream to copy, and Copy its key at the destination (default: the same).
	Stream, Copy string
	// Groups also copies consumer groups: their positions, and pending entries with their consumers.
	Groups bool
	// Consumer is the consumer name that gateways use for their leases on an upstream (default "tercet").
	Consumer string
	// Partial allows messages that cannot be copied faithfully: those for one deployment, and those too large for the Valkey port.
	Partial bool
	// BatchEntries and BatchBytes bound one transaction (defaults 2000 and 2 MiB).
	BatchEntries int
	BatchBytes   int
	// Progress, if set, is called about ten times a second.
	Progress func(Progress)
	Logger   hclog.Logger
}

// Progress is a bridge's state.
type Progress struct {
	// Copied counts the entries copied by all runs. Total adds those still to be copied.
	Copied, Total int64
	// Position is the ID of the last entry copied.
	Position string
	// Lag is the number of entries still to be copied, or -1 if unknown. Behind is the time between the IDs of the copy's last entry and
	// the source's.
	Lag    int64
	Behind time.Duration
	// Trimmed is the number of entries lost because the source trimmed them before they were copied.
	Trimmed int64
	// Rate is entries per second in this run.
	Rate float64
	// Following is set once the bridge has caught up for the first time.
	Following bool
}

// Bridge copies one stream. It is not safe for concurrent use. Two processes cannot corrupt one copy, because each transaction is
// conditional on the stored position.
type Bridge struct {
	o        Options
	from, to *gateway.Upstream
	// fromTercet and toTercet say which of source and destination are Tercet clusters. Other servers may hold gateway state next to the
	// stream.
	fromTercet, toTercet bool
	log                  hclog.Logger

	id     uint64 // the Writer of this bridge's checkpoint records
	key    string // key of the bridge's checkpoint record at the destination
	record        // the checkpoint as last written, or as found at start-up
	writer writer
	// interrupted is the checkpoint record of the last transaction that was abandoned with an unknown outcome.
	interrupted record
	// established is set once this process has written the checkpoint record, or has resumed from another process's write. Until then, an
	// unexpected record is tolerated once, because a killed predecessor may have had a transaction in flight.
	established bool

	started     time.Time
	copiedInRun int64 // entries copied in this run
	reportedAt  time.Time
	source      streamInfo // cached XINFO STREAM of the source
	refreshedAt time.Time
	pastHead    bool
	shorter     bool   // at the last check, the source stream ended before the copy did
	head        string // ID of the source stream's last entry when the current run began
}

const (
	readBlock   = 2 * time.Second
	groupsEvery = 5 * time.Second
	// connectTimeout is how long a starting bridge retries an unreachable server.
	connectTimeout = 15 * time.Second
	// readCountMax limits the entries per read, because the next entries may be much larger than the previous ones.
	readCountMax = 250
	retryMin     = 50 * time.Millisecond
	retryMax     = 5 * time.Second
)

// Open connects to both sides and finds the position to resume from. It fails if the destination stream holds anything but a prefix of the
// source.
func Open(ctx context.Context, o Options) (*Bridge, error) {
	o.Copy = cmp.Or(o.Copy, o.Stream)
	if o.BatchEntries <= 0 {
		o.BatchEntries = 2000
	}
	if o.BatchBytes <= 0 {
		o.BatchBytes = 2 << 20
	}
	o.Consumer = cmp.Or(o.Consumer, "tercet")
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	if o.From.Addr == o.To.Addr && o.Stream == o.Copy {
		return nil, errors.New("source and copy are the same stream")
	}
	b := &Bridge{o: o, log: o.Logger, id: rand.Uint64(), key: recordKey(o.Copy)}
	var err error
	if b.from, err = b.connect(ctx, "source", o.From); err != nil {
		return nil, err
	}
	if b.to, err = b.connect(ctx, "receiving side", o.To); err != nil {
		b.from.Close()
		return nil, err
	}
	b.fromTercet, err = retryValue(ctx, b, "source", func() (bool, error) { return b.isTercet(ctx, b.from, o.Stream) })
	if err == nil {
		b.toTercet, err = retryValue(ctx, b, "receiving side", func() (bool, error) { return b.isTercet(ctx, b.to, o.Copy) })
	}
	if err == nil {
		err = b.retry(ctx, "copy", func() error { return b.locate(ctx) })
	}
	if err != nil {
		b.Close()
		return nil, err
	}
	return b, nil
}

// isTercet reports whether a server is a Tercet cluster, by sending a TERCET command that no other server knows.
func (b *Bridge) isTercet(ctx context.Context, side *gateway.Upstream, key string) (bool, error) {
	err := b.do(ctx, side, "TERCET GETSTREAM", key).Error()
	switch {
	case err == nil || missing(err) || strings.Contains(err.Error(), "NOPERM"): // other servers reply "unknown command" before they check permissions
		return true, nil
	case strings.Contains(err.Error(), "unknown command"):
		return false, nil
	}
	return false, err
}

// checkDistinct returns an error if source and copy are the same stream. Two addresses may lead to one server, so it writes a record to the
// destination and looks for it at the source.
func (b *Bridge) checkDistinct(ctx context.Context) error {
	if b.o.Stream != b.o.Copy {
		return nil
	}
	atSource := func() (string, error) { return optional(b.do(ctx, b.from, "GET", b.key)) }
	if text, err := retryValue(ctx, b, "source", atSource); err != nil || text != b.stored {
		return err
	}
	if err := b.saveRecord(ctx, b.record); err != nil {
		return err
	}
	if text, err := retryValue(ctx, b, "source", atSource); err != nil || text != b.stored {
		return err
	}
	return fmt.Errorf("source and copy are the same stream: %s and %s lead to the same server", b.o.From, b.o.To)
}

// connect dials one side. It retries an unreachable server for connectTimeout, in case a failover is in progress.
func (b *Bridge) connect(ctx context.Context, what string, t gateway.Target) (u *gateway.Upstream, err error) {
	patience, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	var last error
	err = b.retry(patience, what, func() error {
		u, last = gateway.Connect(t, b.o.Logger)
		if last != nil && !gateway.Unreachable(last) {
			return fatal{last}
		}
		return last
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, last)
	}
	return u, nil
}

// Close disconnects.
func (b *Bridge) Close() {
	b.writer.release()
	b.from.Close()
	b.to.Close()
}

// locate loads the checkpoint record from the destination and determines the position to resume from.
func (b *Bridge) locate(ctx context.Context) error {
	b.record = record{Source: b.o.Stream, LastID: "0-0"}
	text, err := optional(b.do(ctx, b.to, "GET", b.key))
	if err != nil {
		return fmt.Errorf("receiving side: %w", err)
	}
	mine, err := entriesOf(b.do(ctx, b.to, "XREVRANGE", b.o.Copy, "+", "-", "COUNT", "1").ToArray())
	if err != nil {
		return fmt.Errorf("receiving side: %w", err)
	}
	var known record
	if text != "" {
		rec, err := parseRecord(text)
		switch {
		case err != nil:
			return fatal{fmt.Errorf("the record %s on the receiving side cannot be read: %w", b.key, err)}
		case rec.Source != b.o.Stream:
			return fatal{fmt.Errorf("stream %s on the receiving side is a copy of stream %q, not of %q: copy into another stream (--copy NAME)",
				b.o.Copy, rec.Source, b.o.Stream)}
		}
		had, err := b.info(ctx, b.to, b.o.Copy)
		switch {
		case err != nil:
			return fmt.Errorf("receiving side: %w", err)
		// The destination stream was deleted, so copy from the beginning again.
		case !less("0-0", had.newest):
			b.stored, b.Turn = text, rec.Turn
			return nil
		// The checkpoint record is ahead of the destination stream: the last XADD was rejected, and the bridge stopped before it could
		// correct the record.
		case less(had.newest, rec.LastID):
			rec.LastID, rec.Copied, rec.Passed = had.newest, rec.Copied-1, max(rec.Passed-1, 0)
		}
		if len(mine) == 0 || !less(rec.LastID, mine[0].id) {
			b.record = rec
			b.Delayed = false
			return nil
		}
		known = rec
	}
	if len(mine) == 0 {
		return nil
	}
	// The destination has entries that no bridge in this direction wrote, as when migrating back after a switch-over. Resume only if the
	// source has the newest of them too.
	theirs, err := entriesOf(b.do(ctx, b.from, "XRANGE", b.o.Stream, mine[0].id, mine[0].id).ToArray())
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if len(theirs) == 0 {
		return b.locateMissing(ctx, known, mine[0].id)
	}
	if chain(0, theirs) != chain(0, mine) {
		return b.foreign(mine[0].id)
	}
	return b.resumeAfter(ctx, text, mine[0].id)
}

// locateMissing determines the position when the source lacks the destination's newest entry. known is the stored checkpoint.
func (b *Bridge) locateMissing(ctx context.Context, known record, newest string) error {
	// The source may itself be a copy of the destination, made by a bridge in the other direction, so read that bridge's checkpoint record.
	// Entries that it copied, and that the source has since expired or deleted, need not be copied back.
	text, err := optional(b.do(ctx, b.from, "GET", recordKey(b.o.Stream)))
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if rec, err := parseRecord(text); err == nil && rec.Source == b.o.Copy && !less(rec.LastID, newest) {
		return b.resumeAfter(ctx, known.stored, newest)
	}
	if !known.Delayed {
		return b.foreign(newest)
	}
	// Delayed messages were moved to the destination, and it appends them to the copy when they become due. Entries that the source lacks
	// are therefore expected, as long as the source has no newer entry.
	theirs, err := entriesOf(b.do(ctx, b.from, "XREVRANGE", b.o.Stream, "+", "-", "COUNT", "1").ToArray())
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	if len(theirs) > 0 && less(known.LastID, theirs[0].id) {
		return b.foreign(newest)
	}
	b.record = known
	return nil
}

func (b *Bridge) foreign(newest string) error {
	return fatal{fmt.Errorf("stream %s on the receiving side holds entries that are not the source's (the newest is %s): copy into another "+
		"stream (--copy NAME), or delete it first", b.o.Copy, newest)}
}

// resumeAfter resumes after the entry newest, which no bridge in this direction wrote. text is the stored checkpoint.
func (b *Bridge) resumeAfter(ctx context.Context, text, newest string) (err error) {
	b.LastID, b.stored = newest, text
	b.Copied, err = b.do(ctx, b.to, "XLEN", b.o.Copy).AsInt64()
	return err
}

// do runs one command on a key at the source or the destination server.
func (b *Bridge) do(ctx context.Context, side *gateway.Upstream, command, key string, args ...string) (r valkey.ValkeyResult) {
	_ = side.Use(func(c valkey.Client) error {
		r = c.Do(ctx, c.B().Arbitrary(strings.Fields(command)...).Keys(key).Args(args...).Build())
		return r.Error()
	})
	return r
}

// entry is one entry of a stream, its fields in order.
type entry struct {
	id    string
	pairs []string
}

// entriesOf parses an array of stream entries. It takes both results of ToArray, and returns err if that is set.
func entriesOf(list []valkey.ValkeyMessage, err error) ([]entry, error) {
	es := make([]entry, len(list))
	for i := 0; i < len(list) && err == nil; i++ {
		err = tuple.Of(list[i].ToArray()).Scan("a stream read", &es[i].id, &es[i].pairs)
	}
	return es, err
}

// optional returns a string reply, or "" for a null reply.
func optional(r valkey.ValkeyResult) (string, error) {
	text, err := r.ToString()
	if valkey.IsValkeyNil(err) {
		return "", nil
	}
	return text, err
}

// clockSlack is the clock skew between the bridge and the servers that is tolerated when checking expiry.
const clockSlack = 5 * time.Second

// expired reports whether the message has expired, so that either side may have deleted it.
func (e *entry) expired() bool {
	at := gateway.Expiry(e.pairs)
	return at > 0 && at <= time.Now().Add(clockSlack).UnixMilli()
}

func (e *entry) bytes() int {
	n := len(e.id) + 64
	for _, p := range e.pairs {
		n += len(p) + 16
	}
	return n
}

// hashInto adds the entry, self-delimiting, to a checksum.
func (e *entry) hashInto(h *xxhash.Digest) {
	var n [8]byte
	for i := -1; i < len(e.pairs); i++ {
		s := e.id
		if i >= 0 {
			s = e.pairs[i]
		}
		binary.LittleEndian.PutUint64(n[:], uint64(len(s)))
		_, _ = h.Write(n[:])
		_, _ = h.WriteString(s)
	}
}

// chain adds entries to a chained checksum.
func chain(sum uint64, es []entry) uint64 {
	h := xxhash.New()
	var n [8]byte
	binary.LittleEndian.PutUint64(n[:], sum)
	_, _ = h.Write(n[:])
	for i := range es {
		es[i].hashInto(h)
	}
	return h.Sum64()
}

// Run copies until ctx ends or, without follow, until it has copied everything that the source had when Run was called. It retries
// transient errors on either side.
func (b *Bridge) Run(ctx context.Context, follow bool) error {
	b.started, b.copiedInRun = time.Now(), 0
	if err := b.retry(ctx, "source", func() error { return b.refreshSource(ctx, true) }); err != nil {
		return err
	}
	b.head = b.source.last
	for {
		err := b.run(ctx, follow)
		switch {
		case errors.Is(err, errLateCommit):
			// A transaction that an earlier Run abandoned has committed.
			b.record = b.interrupted
			continue
		case errors.Is(err, errOtherBridge) && !b.established:
			b.established = true
			b.log.Info("another bridge changed the copy after this one started: resuming once from its position")
		case errors.Is(err, errRolledBack):
			// A failover at the destination rolled back the last transactions, both checkpoint and entries.
			b.log.Warn("the destination lost the end of the copy: resuming from its last entry", "position", b.LastID)
		default:
			return err
		}
		if err := b.retry(ctx, "receiving side", func() error { return b.locate(ctx) }); err != nil {
			return err
		}
	}
}

func (b *Bridge) run(ctx context.Context, follow bool) error {
	if err := b.checkDistinct(ctx); err != nil {
		return err
	}
	read := b.reader(ctx)
	defer read.stop()
	checked := time.Time{}
	for ctx.Err() == nil {
		batch, err := read.next(ctx)
		if err != nil {
			return err
		}
		if len(batch) > 0 {
			if b.LastID == "0-0" {
				b.begin(ctx, batch)
			}
			if err := b.store(ctx, batch); err != nil {
				return err
			}
		}
		// The copy may never catch up with a busy stream, so it is also complete once it reaches the source's last entry at the start of
		// this run.
		caught := read.caughtUp()
		reached := caught || !less(b.LastID, b.head)
		b.pastHead = b.pastHead || reached
		last := reached && !follow
		if last || reached && time.Since(checked) >= groupsEvery {
			if err := b.retry(ctx, "source", func() error { return b.checkSource(ctx) }); err != nil {
				return err
			}
			if b.o.Groups && !b.Delayed {
				if err := b.retry(ctx, "groups", func() error { return b.copyGroups(ctx) }); err != nil {
					return err
				}
			}
			checked = time.Now()
		}
		b.report(ctx, caught || last)
		if last {
			return nil
		}
	}
	return ctx.Err()
}

// checkSource detects that the source lost entries which were already copied, as after a failover to a lagging replica. Those stay in the
// copy. If the source's clock is also behind, it may append IDs below the copy's end. They cannot be copied in order, which is a fatal
// error. Checking one entry is enough: nothing can be appended below an entry that both sides have.
func (b *Bridge) checkSource(ctx context.Context) error {
	newest, err := entriesOf(b.do(ctx, b.from, "XREVRANGE", b.o.Stream, "+", "-", "COUNT", "1").ToArray())
	if err != nil {
		return err
	}
	shorter := len(newest) == 0 || less(newest[0].id, b.LastID)
	switch {
	case !shorter || b.shorter:
	case b.LastID == "0-0":
		b.log.Warn("the source has no entries under this name", "stream", b.o.Stream)
	default:
		b.log.Warn("the source ends before the copy does; what it lost or deleted stays in the copy", "copy", b.LastID)
	}
	b.shorter = shorter
	if len(newest) == 0 {
		return nil
	}
	theirs, err := entriesOf(b.do(ctx, b.from, "XREVRANGE", b.o.Stream, b.LastID, "-", "COUNT", "1").ToArray())
	if err != nil || len(theirs) == 0 || theirs[0].expired() {
		return err
	}
	// Fetch the copy's entry with that ID, or the next one.
	mine, err := entriesOf(b.do(ctx, b.to, "XRANGE", b.o.Copy, theirs[0].id, "+", "COUNT", "1").ToArray())
	if err != nil || len(mine) == 1 && chain(0, mine) == chain(0, theirs) {
		return err
	}
	if list, err := b.do(ctx, b.to, "XREVRANGE", b.o.Copy, theirs[0].id, "-", "COUNT", "1").ToArray(); err != nil || len(list) == 0 {
		return err // a failed read, or the copy was trimmed past that entry and cannot be compared
	}
	return fatal{fmt.Errorf("the source lost entries and reused lower IDs: entry %s cannot follow %s in the copy; copy into another "+
		"stream (--copy NAME)", theirs[0].id, b.LastID)}
}

// report calls Options.Progress, at most every 100 ms unless the copy has just caught up (caught).
func (b *Bridge) report(ctx context.Context, caught bool) {
	if b.o.Progress == nil || time.Since(b.reportedAt) < 100*time.Millisecond && !caught {
		return
	}
	b.reportedAt = time.Now()
	p := Progress{Copied: b.Copied, Position: b.LastID, Following: b.pastHead}
	p.Lag, p.Behind = b.measure(ctx, caught)
	p.Trimmed = b.Trimmed
	p.Total = max(b.Copied, b.source.length)
	if p.Lag >= 0 {
		p.Total = b.Copied + p.Lag
	}
	if s := time.Since(b.started).Seconds(); s > 0 {
		p.Rate = float64(b.copiedInRun) / s
	}
	b.o.Progress(p)
}

// refreshEvery is how often the source's length is refreshed while the copy is behind.
const refreshEvery = time.Second

// measure returns how far the copy is behind the source, in entries (-1 if unknown) and in time. The source's length is no guide once it is
// trimmed, so the entry count is XINFO's entries-added minus the number of entries added up to the last one copied.
func (b *Bridge) measure(ctx context.Context, refresh bool) (lag int64, behind time.Duration) {
	if refresh || time.Since(b.refreshedAt) >= refreshEvery || !less(b.LastID, b.source.last) {
		if b.refreshSource(ctx, false) != nil {
			return -1, 0
		}
	}
	s := &b.source
	if s.last == "" || !less(b.LastID, s.last) {
		return 0, 0
	}
	from := b.LastID
	switch {
	case less(b.LastID, s.first):
		from, lag = s.first, s.length
	case s.added >= 0 && b.Passed > 0:
		lag = min(max(s.added-b.Passed, 1), s.length)
	default:
		lag = -1
	}
	newest, _ := split(s.last)
	oldest, _ := split(from)
	return lag, time.Duration(min(newest-oldest, uint64(math.MaxInt64/time.Millisecond))) * time.Millisecond
}

// refreshSource rereads the source's XINFO STREAM into b.source. Where possible it also updates b.Passed, the number of entries ever added
// to the source up to the last one copied. drained says that every entry read so far has been written to the destination.
func (b *Bridge) refreshSource(ctx context.Context, drained bool) error {
	s, err := b.info(ctx, b.from, b.o.Stream)
	if err != nil {
		return err
	}
	b.source, b.refreshedAt = s, time.Now()
	passed := s.added
	switch {
	case s.added < 0:
		return nil
	case drained && less(b.LastID, s.first):
		passed -= s.length
	case s.last != b.LastID:
		return nil
	}
	// Entries that were added to the source but never copied count as trimmed, unless a changed max-deleted-entry-id shows an XDEL. Skip
	// this for a Tercet source, where expiry looks the same as trimming.
	if trimmed := passed - b.Passed; trimmed > 0 && b.Deleted != "" && s.deleted == b.Deleted && !b.fromTercet {
		b.Trimmed += trimmed
		b.log.Warn("the source trimmed entries before they were copied: the copy lacks them", "entries", trimmed, "up to", s.first)
	}
	b.Passed = passed
	if b.LastID != "0-0" {
		b.Deleted = s.deleted
	}
	return nil
}

// begin is called with the first batch to be copied. It records how many entries the source had already trimmed or deleted, so that they
// are not later reported as lost by the bridge.
func (b *Bridge) begin(ctx context.Context, first []entry) {
	s, err := b.info(ctx, b.from, b.o.Stream)
	if err != nil || s.added < 0 {
		return
	}
	b.Passed, b.Deleted = s.added-s.length, s.deleted
	for i := range first {
		if less(first[i].id, s.first) {
			b.Passed-- // the source trimmed this entry after the bridge had read it, so do not count it as skipped
		}
	}
}

// streamInfo is part of XINFO STREAM. An absent ID is empty.
type streamInfo struct {
	length, added        int64 // added is entries-added, or -1 if the server does not report it
	first, last, deleted string
	newest               string // last-generated-id
}

func (b *Bridge) info(ctx context.Context, side *gateway.Upstream, stream string) (s streamInfo, err error) {
	s.added = -1
	facts, err := b.do(ctx, side, "XINFO STREAM", stream).AsMap()
	if err != nil {
		if missing(err) {
			err = nil
		}
		return s, err
	}
	for name, n := range map[string]*int64{"length": &s.length, "entries-added": &s.added} {
		if m, ok := facts[name]; ok && err == nil {
			*n, err = m.AsInt64()
		}
	}
	for name, id := range map[string]*string{"max-deleted-entry-id": &s.deleted, "last-generated-id": &s.newest} {
		if m, ok := facts[name]; ok && err == nil {
			*id, err = m.ToString()
		}
	}
	for name, id := range map[string]*string{"first-entry": &s.first, "last-entry": &s.last} {
		if m, ok := facts[name]; ok && err == nil && !m.IsNil() {
			var es []entry
			if es, err = entriesOf([]valkey.ValkeyMessage{m}, nil); err == nil {
				*id = es[0].id
			}
		}
	}
	return s, err
}

// reader reads the source stream in a background goroutine, ahead of the writes to the destination, and hands the entries over in batches.
type reader struct {
	b      *Bridge
	got    chan batch
	cancel context.CancelFunc
	behind bool    // the source stream had more entries at the last read
	rest   []entry // entries that were read but not yet stored
	err    error   // the error that ended reading
}

// batch is the result of one read of the source stream. Its field all is set if the source had no more entries. Only an empty read shows
// that, because a source may return fewer entries than requested.
type batch struct {
	entries []entry
	all     bool
	err     error
}

func (b *Bridge) reader(ctx context.Context) *reader {
	// Drop the deadline: with one, the client would not interrupt a blocking read, and stop would hang.
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r := &reader{b: b, got: make(chan batch, 2), cancel: cancel, behind: true}
	go r.run(ctx, b.LastID)
	return r
}

func (r *reader) stop() {
	r.cancel()
	for range r.got { // drain until the goroutine closes the channel
	}
}

// run reads the source's entries after the ID place and sends them to r.got. While that channel is full, it keeps collecting entries until
// they fill one destination transaction.
func (r *reader) run(ctx context.Context, place string) {
	defer close(r.got)
	block := false
	count := 1 // read one entry first: its size determines the COUNT of the next read
	var gathered []entry
	for ctx.Err() == nil {
		var es []entry
		err := r.b.retry(ctx, "source", func() error {
			return r.b.from.Use(func(c valkey.Client) error {
				cmd := c.B().Arbitrary("XREAD", "COUNT", strconv.Itoa(count))
				if block {
					cmd = cmd.Args("BLOCK", strconv.FormatInt(readBlock.Milliseconds(), 10))
				}
				cmd = cmd.Args("STREAMS").Keys(r.b.o.Stream).Args(place)
				var built valkey.Completed
				if block {
					built = cmd.Blocking()
				} else {
					built = cmd.ReadOnly()
				}
				reply, err := c.Do(ctx, built).ToMessage()
				if valkey.IsValkeyNil(err) {
					es = nil
					return nil
				}
				if err != nil {
					return err
				}
				es, err = fromXRead(reply)
				return err
			})
		})
		if err != nil {
			select {
			case r.got <- batch{entries: gathered, err: err}:
			case <-ctx.Done():
			}
			return
		}
		block = len(es) == 0
		if !block {
			place, count = es[len(es)-1].id, min(r.b.batchSize(es), readCountMax)
			gathered = append(gathered, es...)
			if len(r.got) == cap(r.got) && len(gathered) < r.b.batchSize(gathered) {
				continue
			}
		}
		select {
		case r.got <- batch{entries: gathered, all: block}:
			gathered = nil
		case <-ctx.Done():
			return
		}
	}
}

// fromXRead parses the RESP2 or RESP3 reply to an XREAD of one stream.
func fromXRead(reply valkey.ValkeyMessage) ([]entry, error) {
	if streams, err := reply.ToMap(); err == nil {
		for _, list := range streams {
			return entriesOf(list.ToArray())
		}
	}
	var stream, list []valkey.ValkeyMessage
	if err := tuple.Of(reply.ToArray()).Scan("XREAD", &stream); err != nil {
		return nil, err
	}
	err := tuple.Of(stream, nil).Scan("XREAD", nil, &list)
	return entriesOf(list, err)
}

// batchSize returns how many entries of the same average size as es fit in a transaction.
func (b *Bridge) batchSize(es []entry) int {
	size := 0
	for i := range es {
		size += es[i].bytes()
	}
	return max(1, min(b.o.BatchEntries, b.o.BatchBytes*len(es)/size))
}

// next returns as many prefetched entries as fit in one transaction. It returns none if the source is idle.
func (r *reader) next(ctx context.Context) ([]entry, error) {
	n, size := 0, 0
	for {
		for ; n < len(r.rest); n++ {
			size += r.rest[n].bytes()
			if n > 0 && (n == r.b.o.BatchEntries || size > r.b.o.BatchBytes) {
				return r.cut(n), nil
			}
		}
		switch {
		case n > 0 && (r.err != nil || len(r.got) == 0):
			return r.cut(n), nil
		case r.err != nil:
			return nil, r.err
		}
		select {
		case x, ok := <-r.got:
			if !ok {
				return nil, ctx.Err()
			}
			r.err, r.behind = x.err, !x.all
			r.rest = append(r.rest, x.entries...)
			if x.all && len(r.rest) == 0 {
				return nil, nil
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (r *reader) cut(n int) []entry {
	out := r.rest[:n]
	r.rest = r.rest[n:]
	return out
}

// caughtUp reports whether everything that was read is stored and the source had nothing more.
func (r *reader) caughtUp() bool { return !r.behind && len(r.rest) == 0 && len(r.got) == 0 }

// fatal marks an error that must not be retried.
type fatal struct{ error }

func (f fatal) Unwrap() error { return f.error }

// retry repeats f until it succeeds, fails for good, or ctx ends.
func (b *Bridge) retry(ctx context.Context, what string, f func() error) error {
	delay := retryMin
	for {
		err := f()
		var final fatal
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.As(err, &final):
			return err // keep the fatal wrapper, so that an enclosing retry stops too
		case permanent(err):
			return fmt.Errorf("%s: %w%s", what, err, b.hint(what, err))
		}
		b.log.Warn("waiting", "side", what, "error", err, "retry", delay)
		if !syncutil.Sleep(ctx, delay) {
			return ctx.Err()
		}
		delay = min(2*delay, retryMax)
	}
}

// retryValue is like Bridge.retry, for a function that also returns a value.
func retryValue[T any](ctx context.Context, b *Bridge, what string, f func() (T, error)) (value T, err error) {
	err = b.retry(ctx, what, func() (err error) {
		value, err = f()
		return err
	})
	return value, err
}

// hint returns a hint to append to a server's error, or "".
func (b *Bridge) hint(what string, err error) string {
	switch {
	case strings.Contains(err.Error(), "are on the upstream") && what == "source":
		return "; give the upstream's own address as the source"
	case strings.Contains(err.Error(), "are on the upstream"):
		return "; name the stream in the nodes' --upstream-except, or copy into one that is named there (--copy NAME)"
	case !strings.Contains(err.Error(), "NOPERM"):
		return ""
	}
	stream := b.o.Copy
	if what == "source" {
		stream = b.o.Stream
	}
	return fmt.Sprintf("; give the bridge's user there ~%s ~%s* +@read +@write +@connection +@transaction, and on a server with gateways +@scripting +time",
		stream, strings.TrimSuffix(recordKey(stream), "bridge"))
}

// permanent reports whether err is a permanent error reply from the server.
func permanent(err error) bool {
	ve, ok := errors.AsType[*valkey.ValkeyError](err)
	if !ok || ve.IsNil() {
		return false
	}
	// These error prefixes are transient. The client strips the ERR prefix. BUSYGROUP and NOGROUP mean that a group was created or deleted
	// concurrently.
	for _, passing := range []string{"READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "UNBLOCKED", "WRONGPASS", "OOM", "NOREPLICAS", "MISCONF", "BUSY ", "outcome unknown", "max number of clients", "EXECABORT", "MOVED", "ASK", "BUSYGROUP", "NOGROUP"} {
		if strings.HasPrefix(ve.Error(), passing) {
			return false
		}
	}
	return true
}

// missing reports whether an error says that there is no such stream.
func missing(err error) bool { return strings.Contains(err.Error(), "no such key") }
