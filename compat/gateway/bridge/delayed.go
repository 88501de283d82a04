package bridge

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
)

// Left returns a line of text for each kind of data at the source that the bridge does not copy, such as delayed messages and dead letters.
func (b *Bridge) Left(ctx context.Context) (left []string, err error) {
	err = b.retry(ctx, "source", func() (err error) {
		left = nil
		n, err := b.delayed(ctx)
		if err != nil {
			return err
		}
		if n > 0 && !b.movesDelayed() {
			left = append(left, fmt.Sprintf("%d delayed messages, which are not in the stream yet", n))
		}
		if !b.o.Groups {
			return nil
		}
		groups, err := b.groups(ctx, b.from, b.o.Stream)
		if err != nil {
			return err
		}
		again := ""
		if !b.fromTercet {
			// A gateway keeps dead letters in the group's pending entries list, so a copy would make them deliverable again.
			again = ", which would be redelivered to the group"
		}
		for _, g := range groups {
			n, err := b.parked(ctx, g.name)
			if err != nil {
				return err
			}
			if n > 0 {
				left = append(left, fmt.Sprintf("%d dead letters of group %s%s", n, g.name, again))
			}
		}
		return nil
	})
	return left, err
}

// Newer returns the ID of the source's last entry if it has not been copied, or "". After a switch-over, an ID means that a client still
// writes to the source.
func (b *Bridge) Newer(ctx context.Context) (id string, err error) {
	s, err := retryValue(ctx, b, "source", func() (streamInfo, error) { return b.info(ctx, b.from, b.o.Stream) })
	if err != nil || !less(b.LastID, s.last) {
		return "", err
	}
	return s.last, nil
}

// movesDelayed reports whether delayed messages can be moved, which works only from a gateway's upstream to a Tercet cluster.
func (b *Bridge) movesDelayed() bool { return !b.fromTercet && b.toTercet }

// delayed counts the source's delayed messages that are not yet due.
func (b *Bridge) delayed(ctx context.Context) (int64, error) {
	if b.fromTercet {
		return b.setting(ctx, "TERCET GETSTREAM", "delayed")
	}
	return b.setSize(ctx, gateway.DelayedKey(b.o.Stream))
}

func (b *Bridge) parked(ctx context.Context, group string) (int64, error) {
	if b.fromTercet {
		return b.setting(ctx, "TERCET GETGROUP", "parked", group)
	}
	return b.setSize(ctx, gateway.ParkedKey(b.o.Stream, group))
}

// setSize returns the size of one of the gateway's sorted sets for the source stream. It skips a stream with a hash tag, which cannot be a
// gateway topic: the bridge's user may not access such keys.
func (b *Bridge) setSize(ctx context.Context, key string) (int64, error) {
	if strings.Contains(b.o.Stream, "{") {
		return 0, nil
	}
	return b.do(ctx, b.from, "ZCARD", key).AsInt64()
}

// setting returns a numeric field of a TERCET GETSTREAM or GETGROUP reply from the source, or 0 if the stream does not exist.
func (b *Bridge) setting(ctx context.Context, command, name string, group ...string) (int64, error) {
	facts, err := b.do(ctx, b.from, command, b.o.Stream, group...).AsMap()
	if err != nil {
		if missing(err) {
			err = nil
		}
		return 0, err
	}
	m := facts[name]
	return m.AsInt64()
}

// delayedPage is how many delayed messages are moved at a time.
const delayedPage = 100

// MoveDelayed moves the gateway's delayed messages from the source to the cluster, with their remaining delays, and returns their number.
// It must be the last step, with no writers on either side, because the messages will add entries to the copy as they become due. It is
// safe to repeat after a crash: the cluster deduplicates them by number.
func (b *Bridge) MoveDelayed(ctx context.Context) (moved int, err error) {
	if !b.movesDelayed() {
		return 0, nil
	}
	n, err := retryValue(ctx, b, "source", func() (int64, error) { return b.delayed(ctx) })
	if err != nil || n == 0 {
		return 0, err
	}
	next := b.record
	next.Delayed = true
	if err := b.saveRecord(ctx, next); err != nil {
		return 0, err
	}
	var done []string
	for {
		var list []gateway.Delayed
		err := b.retry(ctx, "source", func() error {
			return b.from.Use(func(c valkey.Client) (err error) {
				list, err = gateway.TakeDelayed(ctx, c, b.o.Stream, delayedPage, done)
				return err
			})
		})
		if err != nil || len(list) == 0 {
			return moved, err
		}
		done = done[:0]
		for i := range list {
			if list[i].Expires > 0 {
				if err := b.checkCopyable([]entry{{list[i].Number, list[i].Pairs}}); err != nil {
					return moved, err
				}
				if err := b.delay(ctx, &list[i]); err != nil {
					return moved, err
				}
				moved++
			}
			done = append(done, list[i].Number)
		}
	}
}

// delay adds a delayed message to the cluster, idempotently.
func (b *Bridge) delay(ctx context.Context, m *gateway.Delayed) error {
	seconds := func(d time.Duration) string { return strconv.FormatInt(int64((d+time.Second-1)/time.Second), 10) }
	args := append([]string{"IDMP", "tercet:gateway", m.Number + "@" + m.Publication, "DELAY", seconds(m.Due), "RETENTION", seconds(m.Expires), "*"}, m.Pairs...)
	return b.retry(ctx, "receiving side", func() error { return b.do(ctx, b.to, "XADD", b.o.Copy, args...).Error() })
}
