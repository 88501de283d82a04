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
	"tercet.dev/tercet/engine/proto"
)

// record is the bridge's checkpoint, stored at the destination by every transaction that appends entries. It is a JSON string, because
// every kind of destination supports strings.
type record struct {
	// Source is the name of the source stream. Its address is not stored, because a failover changes it.
	Source string `json:"source"`
	// LastID is the ID of the last entry copied.
	LastID string `json:"position"`
	// Copied counts the entries copied so far, and Sum is a running checksum over them.
	Copied int64  `json:"copied"`
	Sum    uint64 `json:"sum,string"`
	// Passed counts all entries ever added to the source up to the last one copied, including deleted ones. It is 0 if unknown.
	Passed int64 `json:"passed,omitempty"`
	// Trimmed counts the entries that the source trimmed before they were copied. Deleted is the source's max-deleted-entry-id when Trimmed
	// was last updated; a change in it shows that missing entries may have been removed by XDEL instead.
	Trimmed int64  `json:"trimmed,omitempty"`
	Deleted string `json:"deleted,omitempty"`
	// Turn counts the bridge's transactions, so that each checkpoint record differs from the previous one.
	Turn uint64 `json:"turn"`
	// Writer is the random ID of the bridge that wrote the record. Without it, two bridges that copy the same batch would write the same
	// record, and each would take the other's commit for its own.
	Writer uint64 `json:"writer,string,omitempty"`
	// Delayed is set once MoveDelayed has begun. The copy is then complete, and groups are no longer copied.
	Delayed bool `json:"delayed,omitempty"`
	// Groups has the position that the bridge last set for each consumer group, keyed by the group's quoted name.
	Groups map[string]string `json:"groups,omitempty"`
	// Own marks the groups that consumers at the destination have started to read, which the bridge no longer updates.
	Own map[string]bool `json:"own,omitempty"`

	stored string // the JSON text as stored at the destination
}

func parseRecord(text string) (record, error) {
	r := record{stored: text}
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return r, err
	}
	if ms, _, ok := strings.Cut(r.LastID, "-"); !ok || ms == "" {
		return r, fmt.Errorf("position %q", r.LastID)
	}
	return r, nil
}

// after returns the checkpoint record as it will be once the entries es are copied.
func (r record) after(es []entry) record {
	if len(es) == 0 {
		return r
	}
	if r.Passed > 0 || r.LastID == "0-0" {
		r.Passed += int64(len(es))
	}
	r.LastID, r.Copied, r.Sum = es[len(es)-1].id, r.Copied+int64(len(es)), chain(r.Sum, es)
	return r
}

// text returns the checkpoint record as the JSON that is stored at the destination.
func (r *record) text() string {
	b, err := json.Marshal(r)
	if err != nil {
		panic(err) // unreachable: every field can be marshalled
	}
	return string(b)
}

// recordKey returns the key of a stream's checkpoint record, which is in the stream's hash slot.
func recordKey(stream string) string {
	if _, rest, ok := strings.Cut(stream, "{"); ok && strings.Index(rest, "}") > 0 {
		return stream + ":tercet:bridge"
	}
	return "{" + stream + "}:tercet:bridge"
}

var (
	// errOtherBridge means that another bridge has advanced the copy.
	errOtherBridge = errors.New("another bridge writes to the same copy: stop one of them")
	// errRolledBack means that the destination has lost entries that this bridge had stored.
	errRolledBack = errors.New("the receiving side lost the end of the copy")
	// errLateCommit means that a transaction which this bridge abandoned has committed.
	errLateCommit = errors.New("a transaction that was interrupted did happen")
	// errRaced means that the bridge's checkpoint record changed between WATCH and EXEC.
	errRaced = errors.New("the record changed under the transaction")
)

// writer is the dedicated connection for transactions. It keeps a WATCH on the checkpoint key between transactions, so that each takes one
// round trip.
type writer struct {
	of       valkey.Client
	conn     valkey.DedicatedClient
	putBack  func()
	since    time.Time
	watching bool // the checkpoint key is under WATCH, and had the value last written
}

// writerAge is the lifetime of the writer's connection. The client library renews IAM logins only on its shared connections, not on
// dedicated ones.
const writerAge = time.Hour

func (w *writer) get(c valkey.Client) valkey.DedicatedClient {
	if w.of != nil && time.Since(w.since) > writerAge {
		w.conn.Close()
		w.release()
	}
	if w.of != c {
		w.release()
		w.of, w.since = c, time.Now()
		w.conn, w.putBack = c.Dedicate()
	}
	return w.conn
}

func (w *writer) release() {
	if w.of != nil {
		w.putBack()
		*w = writer{}
	}
}

// transact runs one MULTI/EXEC at the destination with the commands from build and a write of the checkpoint record next. It commits only
// if the stored checkpoint is unchanged. It retries, calling build each time; after a lost reply, the stored checkpoint shows whether the
// attempt committed. It returns the commands' replies, or nil if they were lost.
func (b *Bridge) transact(ctx context.Context, next record, build func(valkey.Client) []valkey.Completed) (replies []valkey.ValkeyMessage, err error) {
	next.Turn, next.Writer = b.Turn+1, b.id
	text := next.text()
	err = b.retry(ctx, "receiving side", func() error {
		return b.to.Use(func(client valkey.Client) error {
			replies, err = b.attempt(ctx, client, text, build)
			if err != nil {
				b.writer.release()
			}
			return err
		})
	})
	next.stored = text
	if err != nil {
		if !errors.Is(err, errLateCommit) {
			b.interrupted = next // the abandoned transaction may still commit
		}
		return nil, err
	}
	b.record, b.established = next, true
	return replies, nil
}

// saveRecord writes the checkpoint record next in a transaction that has no other commands.
func (b *Bridge) saveRecord(ctx context.Context, next record) error {
	_, err := b.transact(ctx, next, func(valkey.Client) []valkey.Completed { return nil })
	return err
}

func (b *Bridge) attempt(ctx context.Context, client valkey.Client, text string, build func(valkey.Client) []valkey.Completed) ([]valkey.ValkeyMessage, error) {
	w := &b.writer
	c := w.get(client)
	look := func() []valkey.Completed {
		return []valkey.Completed{c.B().Watch().Key(b.key).Build(), c.B().Get().Key(b.key).Build()}
	}
	seen := func(watched, got valkey.ValkeyResult) (string, error) {
		if err := watched.Error(); err != nil {
			return "", err
		}
		return optional(got)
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
			return nil, nil // an earlier attempt committed, and its reply was lost
		case at != b.stored:
			return nil, b.conflictError(at)
		}
		w.watching = true
	}
	own := build(client)
	cmds := make([]valkey.Completed, 0, len(own)+5)
	cmds = append(cmds, c.B().Multi().Build())
	cmds = append(cmds, own...)
	cmds = append(cmds, c.B().Set().Key(b.key).Value(text).Build(), c.B().Exec().Build())
	cmds = append(cmds, look()...)
	replies := c.DoMulti(ctx, cmds...)
	w.watching = false
	exec := len(own) + 2
	for _, a := range replies[:exec] {
		if err := a.Error(); err != nil {
			return nil, err
		}
	}
	results, err := replies[exec].ToArray()
	switch {
	case valkey.IsValkeyNil(err):
		return nil, errRaced
	case err != nil:
		return nil, err
	}
	if at, err := seen(replies[exec+1], replies[exec+2]); err == nil && at == text {
		w.watching = true
	} else {
		w.release()
	}
	return results[:len(own)], nil
}

// conflictError explains why the destination holds the checkpoint record at instead of the one this bridge last wrote: a rollback by
// failover, a late commit, or another bridge.
func (b *Bridge) conflictError(at string) error {
	switch at {
	case "":
		return fatal{errRolledBack}
	case b.interrupted.stored:
		return fatal{errLateCommit}
	}
	rec, err := parseRecord(at)
	switch {
	case err != nil:
		return fatal{fmt.Errorf("the record %s on the receiving side cannot be read: %w", b.key, err)}
	case rec.Source == b.Source && (less(rec.LastID, b.LastID) || rec.LastID == b.LastID && rec.Turn < b.Turn):
		return fatal{errRolledBack}
	}
	return fatal{fmt.Errorf("%w (the record says %s, this one is at %s)", errOtherBridge, rec.LastID, b.LastID)}
}

// store appends entries to the copy.
func (b *Bridge) store(ctx context.Context, es []entry) error {
	if err := b.checkCopyable(es); err != nil {
		return err
	}
	before := b.record
	results, err := b.transact(ctx, before.after(es), func(c valkey.Client) []valkey.Completed {
		cmds := make([]valkey.Completed, len(es))
		for i := range es {
			cmds[i] = c.B().Arbitrary("XADD").Keys(b.o.Copy).Args(b.retentionArgs(&es[i])...).Args(es[i].id).Args(es[i].pairs...).Build()
		}
		return cmds
	})
	if err != nil {
		return err
	}
	if results == nil {
		// The reply was lost, so check whether the entry was rejected. An entry that may be too large is always alone in its transaction.
		had, err := retryValue(ctx, b, "receiving side", func() (streamInfo, error) { return b.info(ctx, b.to, b.o.Copy) })
		if err != nil {
			return err
		}
		if less(had.newest, b.LastID) {
			return errRolledBack
		}
	}
	for i, r := range results {
		if refusal := r.Error(); refusal != nil {
			return b.rollBack(ctx, before, es, i, results)
		}
	}
	b.copiedInRun += int64(len(es))
	return nil
}

// checkCopyable returns an error for messages that cannot be copied faithfully: those for one deployment, which would lose it, and those
// too large for the Valkey port, for which a cluster returns only the size.
func (b *Bridge) checkCopyable(es []entry) error {
	if b.o.Partial {
		return nil
	}
	for i := range es {
		d := gateway.DeploymentOf(es[i].pairs)
		switch {
		case b.toTercet && d != "":
			return fmt.Errorf("entry %s is a message for deployment %s, and its copy would be delivered only to consumers that name no deployment: "+
				"consume it first, or pass --partial to copy such messages anyway", es[i].id, d)
		case b.fromTercet && es[i].pairs[0] == proto.FieldBodyBytes:
			return fmt.Errorf("entry %s is a message of %s bytes, whose body is available only over HTTP: "+
				"consume it first, or pass --partial to copy such messages without their bodies", es[i].id, es[i].pairs[1])
		}
	}
	return nil
}

// retentionMax is a cluster's longest retention, in seconds. A message with a later expiry is copied without one.
const retentionMax = 10 * 365 * 24 * 3600

// retentionArgs returns the RETENTION arguments of XADD for a Tercet destination. Other servers need none: their gateways read the expiry
// from the message's fields.
func (b *Bridge) retentionArgs(e *entry) []string {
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

// rollBack deletes the entries that a transaction added after a rejected one, so that the copy has no gap and the next run retries that
// entry. It deletes only entries that this transaction added: a rejected ID may belong to another writer.
func (b *Bridge) rollBack(ctx context.Context, before record, es []entry, refused int, results []valkey.ValkeyMessage) error {
	refusal := results[refused].Error()
	next := before.after(es[:refused])
	var ids []string
	for i := refused; i < len(es); i++ {
		if results[i].Error() == nil {
			ids = append(ids, es[i].id)
		}
	}
	undo := func(c valkey.Client) []valkey.Completed {
		if len(ids) == 0 {
			return nil
		}
		return []valkey.Completed{
			c.B().Xdel().Key(b.o.Copy).Id(ids...).Build(),
			c.B().Arbitrary("XSETID").Keys(b.o.Copy).Args(next.LastID).Build(),
		}
	}
	_, err := b.transact(ctx, next, undo)
	if err != nil && len(ids) > 0 && strings.Contains(err.Error(), "unknown command") { // ElastiCache Serverless may lack XSETID
		_, err = b.transact(ctx, next, func(c valkey.Client) []valkey.Completed { return undo(c)[:1] })
	}
	if err != nil {
		return fmt.Errorf("entry %s was refused (%w), and the entries after it could not be removed: %w", es[refused].id, refusal, err)
	}
	return fmt.Errorf("the receiving side refuses entry %s of %d bytes: %w; the copy ends before it. Fix the cause or delete the entry at the source, then run the bridge again", es[refused].id, es[refused].bytes(), refusal)
}

// groupName quotes a group name as ASCII, so that any bytes survive in the JSON record.
func groupName(name string) string { return strconv.QuoteToASCII(name) }
