package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// tailEvery is how often tail looks for new messages.
const tailEvery = 250 * time.Millisecond

// browsePage is how many messages are asked for at once.
const browsePage = 100

func (a *app) peekCommand() *cobra.Command {
	var c cli.Connection
	var group string
	var from uint64
	var most int
	cmd := &cobra.Command{
		Use:     "peek TOPIC",
		Short:   "Print messages without leasing them",
		GroupID: cli.GroupEveryday,
		Long: `Prints stored messages, oldest first, including acknowledged ones. With --group it prints the messages
that the group would receive next. Delivery counts and group positions do not change.`,
		Example: cli.Examples(`
			tercet peek orders
			tercet peek orders --group billing --max 10
			tercet peek orders --from 1000 --max 100 -o json`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			switch {
			case most < 1:
				return cli.Usage(fmt.Errorf("--max %d: want 1 or more", most))
			case group == "":
				return a.browse(ctx, cl, args[0], from, most)
			case from != 0:
				return cli.Usage(errors.New("--from and --group exclude each other"))
			case most > limits.ReceiveMessagesMax:
				return cli.Usage(fmt.Errorf("--max %d: want 1 to %d with --group", most, limits.ReceiveMessagesMax))
			}
			ds, err := cl.Receive(ctx, args[0], group, api.ReceiveOptions{Max: most, Peek: true})
			if err != nil {
				return err
			}
			messages, err := ds.All()
			if err != nil {
				return err
			}
			for _, d := range messages {
				if err := a.Print(wireMessage(d), func(w io.Writer) error { return writeLine(w, d.Body) }); err != nil {
					return err
				}
			}
			if len(messages) == 0 {
				a.Note("no messages")
			}
			return nil
		}),
	}
	c.Register(cmd)
	f := cmd.Flags()
	f.StringVar(&group, "group", "", "print this consumer `group`'s next messages (default: all stored messages)")
	f.Uint64Var(&from, "from", 0, "`offset` in the topic to begin at")
	f.IntVar(&most, "max", 10, "`number` of messages to print at most")
	return cmd
}

// browse prints up to most stored messages from an offset on.
func (a *app) browse(ctx context.Context, cl *api.Client, topic string, from uint64, most int) error {
	return printPages(a, most, "no messages", a.printStored, func(limit int) ([]wire.BrowsedMessage, bool, error) {
		page, err := cl.Browse(ctx, topic, from, limit)
		from = page.Next
		return page.Messages, page.Next != 0, err
	})
}

// printPages shows up to most items, which next fetches a page at a time. If there are no items, it writes the note none.
func printPages[T any](a *app, most int, none string, show func(*T) error, next func(limit int) (page []T, more bool, err error)) error {
	shown := 0
	for shown < most {
		page, more, err := next(min(browsePage, most-shown))
		if err != nil {
			return err
		}
		for i := range page {
			if err := show(&page[i]); err != nil {
				return err
			}
		}
		shown += len(page)
		if !more {
			break
		}
	}
	if shown == 0 {
		a.Note("%s", none)
	}
	return nil
}

func (a *app) printStored(m *wire.BrowsedMessage) error {
	return a.Print(m, func(w io.Writer) error {
		if len(m.Body) == 0 && m.Bytes > 0 {
			a.Note("message %s has %s: too large to be shown here", m.MessageID, cli.SizeText(m.Bytes))
			return nil
		}
		return writeLine(w, m.Body)
	})
}

func (a *app) tailCommand() *cobra.Command {
	var c cli.Connection
	var last uint64
	cmd := &cobra.Command{
		Use:     "tail TOPIC",
		Short:   "Follow a topic's messages as they are published",
		GroupID: cli.GroupEveryday,
		Long: `Prints a topic's last messages and then each new one, until interrupted. Consumer groups are not
affected. The topic need not exist yet. If it is in several cells, --last applies to each.`,
		Example: cli.Examples(`
			tercet tail orders
			tercet tail orders --last 100
			tercet tail orders -o json | jq -r .messageId`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			err := a.tail(ctx, cl, args[0], last)
			if errors.Is(context.Cause(ctx), cli.ErrInterrupted) {
				return nil
			}
			return err
		}),
	}
	c.Register(cmd)
	cmd.Flags().Uint64Var(&last, "last", 10, "`number` of stored messages to begin with")
	return cmd
}

// tailed is tail's position in one cell's part of a topic.
type tailed struct {
	was  wire.TopicShare
	from uint64
}

func (a *app) tail(ctx context.Context, cl *api.Client, topic string, last uint64) error {
	parts := make(map[int]*tailed)
	for first := true; ; first = false {
		shares, err := topicShares(ctx, cl, topic)
		if err != nil {
			return err
		}
		for _, now := range shares {
			p := parts[now.Cell]
			switch {
			case p == nil && !now.Up:
				parts[now.Cell] = &tailed{was: now}
				continue
			case !now.Up:
				continue
			case first || p != nil && !p.was.Up:
				p = &tailed{from: now.NextOffset - min(now.NextOffset-now.FirstOffset, last)}
			// Offsets begin anew with a topic that was deleted and made again: it has fewer, or another message is its oldest.
			case p == nil, now.NextOffset < p.from, p.was.OldestAt != "" && now.FirstOffset <= p.was.FirstOffset && now.OldestAt != p.was.OldestAt:
				p = &tailed{from: now.FirstOffset}
			}
			p.was, parts[now.Cell] = now, p
			if err := a.printUpTo(ctx, cl, topic, p); err != nil {
				return err
			}
		}
		if !syncutil.Sleep(ctx, tailEvery) {
			return context.Cause(ctx)
		}
	}
}

// printUpTo prints the messages from p.from up to p.was.NextOffset. A page may continue with later ones, or with another cell's.
func (a *app) printUpTo(ctx context.Context, cl *api.Client, topic string, p *tailed) error {
	for end := p.was.NextOffset; p.from < end; {
		page, err := cl.Browse(ctx, topic, p.from, browsePage)
		if err != nil && !errors.Is(err, errs.Of(errs.TopicNotFound)) {
			return err
		}
		for i := range page.Messages {
			if m := &page.Messages[i]; m.Offset < end {
				if err := a.printStored(m); err != nil {
					return err
				}
			}
		}
		p.from = min(cmp.Or(page.Next, end), end)
	}
	return nil
}

// topicShares returns the offsets of a topic in each of its cells. A topic that has no route, or does not exist, has one share.
func topicShares(ctx context.Context, cl *api.Client, topic string) ([]wire.TopicShare, error) {
	route, err := cl.Route(ctx, topic)
	if unavailable(err) || err == nil && (route.Epoch > 0 || route.Pinned) {
		return route.Shares, err
	}
	t, err := cl.Topic(ctx, topic)
	if errors.Is(err, errs.Of(errs.TopicNotFound)) {
		err = nil
	}
	return []wire.TopicShare{{Up: true, FirstOffset: t.FirstOffset, NextOffset: t.NextOffset, OldestAt: t.OldestAt}}, err
}
