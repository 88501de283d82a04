package bridge

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/engine"
)

// record is what lies beside the copy and moves with it: each transaction that appends entries writes it too. It is a
// string, which every receiving side has.
type record struct {
	// Source is the stream that is copied, not its address: that is another after a failover.
	Source string `json:"source"`
	// Place is the ID of the last entry copied.
	Place string `json:"position"`
	// Copied counts the entries, Sum chains their checksums.
	Copied int64  `json:"copied"`
	Sum    uint64 `json:"sum,string"`
	// Passed counts the entries that the source ever had up to Place, 0 where that is not known.
	Passed int64 `json:"passed,omitempty"`
	// Trimmed counts the entries that the source trimmed before they were copied. Deleted is the source's max-deleted-entry-id at the last count.
	Trimmed int64  `json:"trimmed,omitempty"`
	Deleted string `json:"deleted,omitempty"`
	// Turn counts the transactions, so that each record is another than the one before.
	Turn uint64 `json:"turn"`
	// Delayed says that the source's delayed messages were moved, or some of them: the copy is complete, and the groups are its own.
	Delayed bool `json:"delayed,omitempty"`
	// Groups are the positions that the bridge gave the copy's groups, by name in ASCII. Own are the groups that
	// consumers at the receiving side have taken over.
	Groups map[string]string `json:"groups,omitempty"`
	Own    map[string]bool   `json:"own,omitempty"`

	was string // as it stands on the receiving side
}

func parseRecord(text string) (record, error) {
	r := record{was: text}
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return r, err
	}
	if ms, _, ok := strings.Cut(r.Place, "-"); !ok || ms == "" {
		return r, fmt.Errorf("position %q", r.Place)
	}
	return r, nil
}

// behind is the record once further entries were copied.
func (r record) behind(es []entry) record {
	if len(es) == 0 {
		return r
	}
	if r.Passed > 0 || r.Place == "0-0" {
		r.Passed += int64(len(es))
	}
	r.Place, r.Copied, r.Sum = es[len(es)-1].id, r.Copied+int64(len(es)), chain(r.Sum, es)
	return r
}

// text is the record as it is stored.
func (r *record) text() string {
	b, err := json.Marshal(r)
	if err != nil {
		panic(err) // strings and numbers
	}
	return string(b)
}

// recordKey is the record's key. It lies in the copy's slot.
func recordKey(stream string) string {
	if _, rest, ok := strings.Cut(stream, "{"); ok && strings.Index(rest, "}") > 0 {
		return stream + ":tercet:bridge"
	}
	return "{" + stream + "}:tercet:bridge"
}

var (
	// errElsewhere says that another bridge has moved the copy on.
	errElsewhere = errors.New("another bridge writes to the same copy: stop one of them")
	// errBehind says that the receiving side has lost what this bridge had stored.
	errBehind = errors.New("the receiving side lost the end of the copy")
	// errOurs says that a transaction happened which this bridge did not wait for.
	errOurs = errors.New("a transaction that was interrupted did happen")
	// errRaced says that the record changed between the look at it and the transaction.
	errRaced = errors.New("the record changed under the transaction")
)

// writer is the connection that carries out transactions. It watches the record from the end of one to the next, so that
// each takes one round trip.
type writer struct {
	of       valkey.Client
	conn     valkey.DedicatedClient
	giveUp   func()
	since    time.Time
	watching bool // and the record is as it was last written
}

// writerAge is how long a connection is used. Where logins end, the client renews them on the connections that it has itself, but not on those
// that it has lent out.
const writerAge = time.Hour

func (w *writer) get(c valkey.Client) valkey.DedicatedClient {
	if w.of != nil && time.Since(w.since) > writerAge {
		w.conn.Close()
		w.release()
	}
	if w.of != c {
		w.release()
		w.of, w.since = c, time.Now()
		w.conn, w.giveUp = c.Dedicate()
	}
	return w.conn
}

func (w *writer) release() {
	if w.of != nil {
		w.giveUp()
		*w = writer{}
	}
}

// transact carries commands out together with the record next, if the record is still what this bridge knows. build is
// asked for the commands each time. When the outcome of an attempt is not known, the record tells. It returns the answers of
// the commands, nil if an earlier attempt was the one that succeeded.
func (b *Bridge) transact(ctx context.Context, next record, build func(valkey.Client) []valkey.Completed) (answers []valkey.ValkeyMessage, err error) {
	next.Turn = b.Turn + 1
	text := next.text()
	err = b.retry(ctx, "receiving side", func() error {
		return b.to.Use(func(client valkey.Client) error {
			answers, err = b.attempt(ctx, client, text, build)
			if err != nil {
				b.writer.release()
			}
			return err
		})
	})
	next.was = text
	if err != nil {
		if !errors.Is(err, errOurs) {
			b.interrupted = next // it may happen yet
		}
		return nil, err
	}
	b.record, b.established = next, true
	return answers, nil
}

func (b *Bridge) attempt(ctx context.Context, client valkey.Client, text string, build func(valkey.Client) []valkey.Completed) ([]valkey.ValkeyMessage, error) {
	w := &b.writer
	c := w.get(client)
	look := func() []valkey.Completed {
		return []valkey.Completed{c.B().Watch().Key(b.place).Build(), c.B().Get().Key(b.place).Build()}
	}
	seen := func(watched, got valkey.ValkeyResult) (string, error) {
		if err := watched.Error(); err != nil {
			return "", err
		}
		at, err := got.ToString()
		if valkey.IsValkeyNil(err) {
			err = nil
		}
		return at, err
	}
	if !w.watching {
		first := c.DoMulti(ctx, look()...)
		at, err := seen(first[0], first[1])
		if err != nil {
			return nil, err
		}
		switch {
		case at == text:
			w.watching = true
			return nil, nil // a transaction whose answer was lost did happen
		case at != b.was:
			return nil, b.judge(at)
		}
		w.watching = true
	}
	own := build(client)
	cmds := make([]valkey.Completed, 0, len(own)+5)
	cmds = append(cmds, c.B().Multi().Build())
	cmds = append(cmds, own...)
	cmds = append(cmds, c.B().Set().Key(b.place).Value(text).Build(), c.B().Exec().Build())
	cmds = append(cmds, look()...)
	answers := c.DoMulti(ctx, cmds...)
	w.watching = false
	exec := len(own) + 2
	for _, a := range answers[:exec] {
		if err := a.Error(); err != nil {
			return nil, err
		}
	}
	results, err := answers[exec].ToArray()
	switch {
	case valkey.IsValkeyNil(err):
		return nil, errRaced
	case err != nil:
		return nil, err
	}
	if at, err := seen(answers[exec+1], answers[exec+2]); err == nil && at == text {
		w.watching = true
	} else {
		w.release()
	}
	return results[:len(own)], nil
}

// judge says what it means that the record is not what this bridge wrote.
func (b *Bridge) judge(at string) error {
	switch at {
	case "":
		return fatal{errBehind}
	case b.interrupted.was:
		return fatal{errOurs}
	}
	rec, err := parseRecord(at)
	switch {
	case err != nil:
		return fatal{fmt.Errorf("the record %s on the receiving side cannot be read: %w", b.place, err)}
	case rec.Source == b.Source && (less(rec.Place, b.Place) || rec.Place == b.Place && rec.Turn < b.Turn):
		return fatal{errBehind}
	}
	return fatal{fmt.Errorf("%w (the record says %s, this one is at %s)", errElsewhere, rec.Place, b.Place)}
}

// store appends entries to the copy.
func (b *Bridge) store(ctx context.Context, es []entry) error {
	if err := b.fits(es); err != nil {
		return err
	}
	before := b.record
	results, err := b.transact(ctx, before.behind(es), func(c valkey.Client) []valkey.Completed {
		cmds := make([]valkey.Completed, len(es))
		for i := range es {
			cmds[i] = c.B().Arbitrary("XADD").Keys(b.o.Copy).Args(b.life(&es[i])...).Args(es[i].id).Args(es[i].pairs...).Build()
		}
		return cmds
	})
	if err != nil {
		return err
	}
	if results == nil {
		// The answer was lost, and with it whether the entry was refused: one that may be too large is alone in its transaction.
		var had streamInfo
		err := b.retry(ctx, "receiving side", func() (err error) {
			had, err = b.info(ctx, b.to, b.o.Copy)
			return err
		})
		if err != nil {
			return err
		}
		if less(had.newest, b.Place) {
			return errBehind
		}
	}
	for i, r := range results {
		if refusal := r.Error(); refusal != nil {
			return b.takeBack(ctx, before, es, i, results)
		}
	}
	b.ours += int64(len(es))
	return nil
}

// fits refuses messages that a copy would not have as they are: those for one deployment would be for all, and of those that are too
// large for a Valkey port a cluster tells the size alone.
func (b *Bridge) fits(es []entry) error {
	if b.o.Partial {
		return nil
	}
	for i := range es {
		d := gateway.DeploymentOf(es[i].pairs)
		switch {
		case b.toTercet && d != "":
			return fmt.Errorf("entry %s is a message for deployment %s, and its copy would be delivered only to consumers that name no deployment: "+
				"consume it first, or pass --partial to copy such messages anyway", es[i].id, d)
		case b.fromTercet && es[i].pairs[0] == engine.FieldBodyBytes:
			return fmt.Errorf("entry %s is a message of %s bytes, whose body is available only over HTTP: "+
				"consume it first, or pass --partial to copy such messages without their bodies", es[i].id, es[i].pairs[1])
		}
	}
	return nil
}

// retentionMax is the longest life, in seconds, that a cluster gives an entry: what lives longer is there for good.
const retentionMax = 10 * 365 * 24 * 3600

// life is what XADD is told about a message's expiry. A real server leaves that to its gateways, which read it from the message.
func (b *Bridge) life(e *entry) []string {
	at := gateway.Expiry(e.pairs)
	if !b.toTercet || at == 0 {
		return nil
	}
	left := max((at-time.Now().UnixMilli()+999)/1000, 1)
	if left > retentionMax {
		return nil
	}
	return []string{"RETENTION", strconv.FormatInt(left, 10)}
}

// takeBack undoes a transaction of which an entry was refused: a gap must not be followed by anything. The copy ends before
// that entry afterwards, so that the next run meets it again. What was refused may be there all the same, from somebody else: only what the
// transaction added is deleted.
func (b *Bridge) takeBack(ctx context.Context, before record, es []entry, refused int, results []valkey.ValkeyMessage) error {
	refusal := results[refused].Error()
	next := before.behind(es[:refused])
	var ids []string
	for i := refused; i < len(es); i++ {
		if results[i].Error() == nil {
			ids = append(ids, es[i].id)
		}
	}
	_, err := b.transact(ctx, next, func(c valkey.Client) []valkey.Completed {
		if len(ids) == 0 {
			return nil
		}
		return []valkey.Completed{
			c.B().Xdel().Key(b.o.Copy).Id(ids...).Build(),
			c.B().Arbitrary("XSETID").Keys(b.o.Copy).Args(next.Place).Build(),
		}
	})
	if err != nil {
		return fmt.Errorf("entry %s was refused (%w), and the entries after it could not be removed: %w", es[refused].id, refusal, err)
	}
	return fmt.Errorf("the receiving side refuses entry %s of %d bytes: %w; the copy ends before it. Fix the cause or delete the entry at the source, then run the bridge again", es[refused].id, es[refused].bytes(), refusal)
}

// groupName makes a group's name fit for the record, whatever its bytes.
func groupName(name string) string { return strconv.QuoteToASCII(name) }
