package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// routeCommands returns the subcommands of `tercet topic` that choose a topic's cells.
func (a *app) routeCommands() []*cobra.Command {
	change := func(use, short, long string, do func(*api.Client, context.Context, string) (wire.TopicRoute, error)) *cobra.Command {
		return a.verb(use+" TOPIC", short, long, fmt.Sprintf(`
			tercet topic %[1]s orders
			tercet topic %[1]s orders --server http://127.0.0.1:7311
			tercet topic %[1]s orders -o json | jq .open`, use), cobra.ExactArgs(1), nil,
			func(ctx context.Context, cl *api.Client, args []string) error {
				return a.printRoute(do(cl, ctx, args[0]))
			})
	}
	const stay = `Stored messages stay in their cells, and consumers keep receiving them. If a guarantee of the topic could
not be kept, the command gives the reason and exits with 4.`
	return []*cobra.Command{
		change("spread", "Spread a topic's new messages over all cells", stay, (*api.Client).SpreadTopic),
		a.verb("move TOPIC CELL", "Send a topic's new messages to one cell", stay, `
			tercet topic move orders 1
			tercet topic move orders 0 --server http://127.0.0.1:7311
			tercet topic move orders 1 -o json | jq .draining`, cobra.ExactArgs(2), nil,
			func(ctx context.Context, cl *api.Client, args []string) error {
				id, err := parseCell(args[1])
				if err != nil {
					return err
				}
				return a.printRoute(cl.MoveTopic(ctx, args[0], id))
			}),
		change("pin", "Keep the balancer from moving a topic to other cells", "", (*api.Client).PinTopic),
		change("unpin", "Let the balancer move a topic again", "", (*api.Client).UnpinTopic),
	}
}

func (a *app) printRoute(r wire.TopicRoute, err error) error {
	if err != nil {
		return err
	}
	return a.Print(r, func(w io.Writer) error { return writeRoute(w, r) })
}

func writeRoute(w io.Writer, r wire.TopicRoute) error {
	line := fmt.Sprintf("new messages of %s go to %s", printable(r.Topic), cellList(r.Open))
	if len(r.Open) > 1 {
		line += map[string]string{
			wire.KeysHome:        fmt.Sprintf(" (those with a key to cell %d)", r.Home),
			wire.KeysIdempotency: " (by idempotency key)",
			wire.KeysHashed:      " (by message key, or else idempotency key)",
		}[r.Keys]
	}
	if len(r.Draining) > 0 {
		line += "; older ones are in " + cellList(r.Draining)
	}
	if r.Pinned {
		line += "; pinned"
	}
	if r.Changing {
		line += "; a change is under way"
	}
	if r.Reason != "" {
		line += fmt.Sprintf("\nlast change, at %s: %s", r.ChangedAt, withoutControls(r.Reason))
	}
	if _, err := fmt.Fprintln(w, line); err != nil || len(r.Shares) == 0 {
		return err
	}
	rows := [][]string{{"CELL", "STATE", "STORED", "DELAYED"}}
	for _, s := range r.Shares {
		state := "draining"
		if slices.Contains(r.Open, s.Cell) {
			state = "open"
		}
		if !s.Up {
			state += ", down"
		}
		rows = append(rows, []string{strconv.Itoa(s.Cell), state, cli.OrUnknown(s.Up, fmt.Sprint(s.Stored)), cli.OrUnknown(s.Up, fmt.Sprint(s.Delayed))})
	}
	return cli.Table(w, rows)
}

func cellList(ids []int) string {
	if len(ids) == 1 {
		return fmt.Sprint("cell ", ids[0])
	}
	return "cells " + strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ", ")
}

// unavailable reports whether a request failed because no server could serve it.
func unavailable(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && (e.Status == 0 || e.Status == http.StatusServiceUnavailable)
}

// showWithRoute prints a topic or group, and in an installation with cells also the topic's route. read returns the document with the
// given route in it. While one of the topic's cells is down there are no counts, so it prints only the route and fails.
func (a *app) showWithRoute(ctx context.Context, cl *api.Client, topic string, read func(*wire.TopicRoute) (any, error)) error {
	route, err := cl.Route(ctx, topic)
	if unavailable(err) {
		return err // the next request would wait as long again
	}
	withCells := err == nil // an error is from the gateway, or read meets it too
	if withCells && route.Epoch == 0 {
		all, _ := cl.Cells(ctx) // the token may lack the monitor scope
		withCells = len(all.Cells) > 0
	}
	if !withCells {
		return a.printDocument(read(nil))
	}
	var document any
	if at := slices.IndexFunc(route.Shares, func(s wire.TopicShare) bool { return !s.Up }); at >= 0 {
		err = errs.New(errs.CellUnavailable, "cell %d is down, so only the route is shown", route.Shares[at].Cell)
	} else {
		document, err = read(&route)
	}
	switch {
	case errors.Is(err, errs.Of(errs.CellUnavailable)):
		return errors.Join(err, a.Print(map[string]any{"route": route}, func(w io.Writer) error { return writeRoute(w, route) }))
	case err != nil:
		return err
	}
	return a.Print(document, func(w io.Writer) error {
		rows, err := documentRows(document)
		if err != nil {
			return err
		}
		rows = slices.DeleteFunc(rows, func(row []string) bool { return strings.HasPrefix(row[0], "route.") })
		if err := cli.Table(w, append(rows, nil)); err != nil {
			return err
		}
		return writeRoute(w, route)
	})
}

func (a *app) showTopic(ctx context.Context, cl *api.Client, args []string) error {
	return a.showWithRoute(ctx, cl, args[0], func(route *wire.TopicRoute) (any, error) {
		t, err := cl.Topic(ctx, args[0])
		return struct {
			wire.Topic
			Route *wire.TopicRoute `json:"route,omitempty"`
		}{t, route}, err
	})
}

func (a *app) showGroup(ctx context.Context, cl *api.Client, args []string) error {
	return a.showWithRoute(ctx, cl, args[0], func(route *wire.TopicRoute) (any, error) {
		g, err := a.labelled(cl.GroupRates(ctx, args[0], args[1]))
		return struct {
			wire.Group
			Route *wire.TopicRoute `json:"route,omitempty"`
		}{g, route}, err
	})
}
