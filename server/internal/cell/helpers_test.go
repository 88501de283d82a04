package cell_test

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/celltest"
	"tercet.dev/tercet/server/wire"
)

const group = "g"

type result[T any] struct {
	value T
	err   error
}

// get wraps the results of a call, so that get(f()).must(t) fails the test on an error.
func get[T any](value T, err error) result[T] { return result[T]{value, err} }

func (r result[T]) must(t testing.TB) T {
	t.Helper()
	check(t, r.err)
	return r.value
}

func (r result[T]) fails(t testing.TB, code string) {
	t.Helper()
	wantCode(t, r.err, code)
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func codeOf(err error) string {
	if e, ok := errors.AsType[*api.Error](err); ok {
		return e.Code
	}
	return fmt.Sprint(err)
}

func wantCode(t testing.TB, err error, code string) {
	t.Helper()
	if codeOf(err) != code {
		t.Fatalf("got %s (%v), want %s", codeOf(err), err, code)
	}
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func sameItems(t testing.TB, what string, got, want []string) {
	t.Helper()
	equal(t, what, strings.Join(slices.Sorted(slices.Values(got)), " "), strings.Join(slices.Sorted(slices.Values(want)), " "))
}

type option func(*api.Message)

func idempotent(key string) option { return func(m *api.Message) { m.Key = key } }
func keyed(key string) option {
	return func(m *api.Message) { m.Header = http.Header{wire.HeaderKey: {key}} }
}
func delayed(d time.Duration) option { return func(m *api.Message) { m.Delay = d } }

func message(body string, options ...option) api.Message {
	m := api.Message{Body: []byte(body), ContentType: "text/plain"}
	for _, o := range options {
		o(&m)
	}
	return m
}

func trySend(t testing.TB, c *celltest.Cell, topic, body string, options ...option) result[string] {
	id, _, err := c.Send(t.Context(), topic, message(body, options...), api.Default)
	return get(id, err)
}

func send(t testing.TB, c *celltest.Cell, topic, body string, options ...option) string {
	t.Helper()
	return trySend(t, c, topic, body, options...).must(t)
}

func tryReceive(t testing.TB, c *celltest.Cell, topic, group string, o api.ReceiveOptions) result[[]*api.Delivery] {
	if o.Visibility == 0 {
		o.Visibility = time.Minute
	}
	ds, err := c.Receive(t.Context(), topic, group, o)
	if err != nil {
		return get[[]*api.Delivery](nil, err)
	}
	return get(ds.All())
}

// leaseAll receives until the group is empty.
func leaseAll(t testing.TB, c *celltest.Cell, topic, group string) (all []*api.Delivery) {
	t.Helper()
	for {
		ds := tryReceive(t, c, topic, group, api.ReceiveOptions{Max: 10}).must(t)
		all = append(all, ds...)
		if len(ds) == 0 {
			return all
		}
	}
}

func bodies(ds []*api.Delivery) (all []string) {
	for _, d := range ds {
		all = append(all, string(d.Body))
	}
	return all
}

// consume receives and acknowledges until the group is empty, and returns the bodies in order.
func consume(t testing.TB, c *celltest.Cell, topic, group string) (all []string) {
	t.Helper()
	for {
		ds := leaseAll(t, c, topic, group)
		if len(ds) == 0 {
			return all
		}
		var receipts []string
		for _, d := range ds {
			receipts = append(receipts, d.Receipt)
		}
		check(t, c.AcknowledgeAll(t.Context(), topic, group, receipts))
		all = append(all, bodies(ds)...)
	}
}

func create(t testing.TB, c *celltest.Cell, topic string, settings api.Settings) {
	t.Helper()
	get(c.CreateGroup(t.Context(), topic, group, wire.Start{}, settings)).must(t)
}

func spread(t testing.TB, c *celltest.Cell, topic string) {
	t.Helper()
	get(c.SpreadTopic(t.Context(), topic)).must(t)
}

func move(t testing.TB, c *celltest.Cell, topic string, cell int) {
	t.Helper()
	get(c.MoveTopic(t.Context(), topic, cell)).must(t)
}

// stored returns how many messages of the topic each of three cells holds.
func stored(t testing.TB, c *celltest.Cell, topic string) (n [3]uint64) {
	t.Helper()
	for _, share := range get(c.Route(t.Context(), topic)).must(t).Shares {
		n[share.Cell] = share.Stored
	}
	return n
}

// onePerCell sends a message without a key through each cell, and returns the bodies.
func onePerCell(t testing.TB, cells []*celltest.Cell, topic string, options ...option) (sent []string) {
	t.Helper()
	for i, c := range cells {
		sent = append(sent, fmt.Sprint("cell", i))
		send(t, c, topic, sent[i], options...)
	}
	return sent
}

func numbered(n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprint("m", i))
	}
	return all
}
