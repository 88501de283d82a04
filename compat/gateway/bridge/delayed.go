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

// Left says, in words, what the source has at present and the bridge does not carry along; empty for nothing.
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
			again = ", which would be redelivered to the group" // gateways keep them among its pending entries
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

// Newer returns the source's last entry if the copy lacks it, empty if it does not: after a switch somebody still writes there.
func (b *Bridge) Newer(ctx context.Context) (id string, err error) {
	err = b.retry(ctx, "source", func() error {
		s, err := b.info(ctx, b.from, b.o.Stream)
		if id = ""; err == nil && s.last != "" && less(b.Place, s.last) {
			id = s.last
		}
		return err
	})
	return id, err
}

// movesDelayed reports whether delayed messages can go along: from a gateway's server to a cluster.
func (b *Bridge) movesDelayed() bool { return !b.fromTercet && b.toTercet }

// delayed counts the source's messages whose time has not come.
func (b *Bridge) delayed(ctx context.Context) (int64, error) {
	if b.fromTercet {
		return b.setting(ctx, "TERCET GETSTREAM", "delayed")
	}
	return b.kept(ctx, gateway.DelayedKey(b.o.Stream))
}

// parked counts a group's dead letters at the source.
func (b *Bridge) parked(ctx context.Context, group string) (int64, error) {
	if b.fromTercet {
		return b.setting(ctx, "TERCET GETGROUP", "parked", group)
	}
	return b.kept(ctx, gateway.ParkedKey(b.o.Stream, group))
}

// kept counts what gateways keep under a key beside the source's stream. Their topics have no hash tags, and the bridge's user has no right to keys of
// such a name.
func (b *Bridge) kept(ctx context.Context, key string) (int64, error) {
	if strings.Contains(b.o.Stream, "{") {
		return 0, nil
	}
	return b.ask(ctx, b.from, "ZCARD", key).AsInt64()
}

// setting reads a number out of what a cluster says about the source's stream, or a group of it. What does not exist has none.
func (b *Bridge) setting(ctx context.Context, command, name string, group ...string) (int64, error) {
	facts, err := b.ask(ctx, b.from, command, b.o.Stream, group...).AsMap()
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

// MoveDelayed moves the delayed messages of the source's gateways to the cluster, with what is left of their delays, and returns how many. It is
// the end of a copy: they come into the receiving stream by themselves, and nobody may write on either side any more. A bridge that is killed meanwhile
// goes on, and each is there once: the cluster knows them by their numbers.
func (b *Bridge) MoveDelayed(ctx context.Context) (moved int, err error) {
	if !b.movesDelayed() {
		return 0, nil
	}
	var n int64
	err = b.retry(ctx, "source", func() (err error) {
		n, err = b.delayed(ctx)
		return err
	})
	if err != nil || n == 0 {
		return 0, err
	}
	next := b.record
	next.Delayed = true
	if _, err := b.transact(ctx, next, func(valkey.Client) []valkey.Completed { return nil }); err != nil {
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
				if err := b.fits([]entry{{list[i].Number, list[i].Pairs}}); err != nil {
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

// delay adds a delayed message at the cluster, once however often it is sent.
func (b *Bridge) delay(ctx context.Context, m *gateway.Delayed) error {
	seconds := func(d time.Duration) string { return strconv.FormatInt(int64((d+time.Second-1)/time.Second), 10) }
	args := append([]string{"IDMP", "tercet:gateway", m.Number + "@" + m.Publication, "DELAY", seconds(m.Due), "RETENTION", seconds(m.Expires), "*"}, m.Pairs...)
	return b.retry(ctx, "receiving side", func() error { return b.ask(ctx, b.to, "XADD", b.o.Copy, args...).Error() })
}
