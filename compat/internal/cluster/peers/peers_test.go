package peers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/limits"
)

type transport []func(payload []byte) []byte

func (t transport) Broadcast(_ context.Context, payload []byte) (responses [][]byte) {
	for _, serve := range t {
		if response := serve(payload); len(payload) < limits.FrameBytesMax && len(response) < limits.FrameBytesMax {
			responses = append(responses, response)
		}
	}
	return responses
}

func node(items []Item) *Group {
	return &Group{Handlers: map[Op]Handler{ListClients: func([][]byte) []Item { return slices.Clone(items) }}}
}

func TestResultsLargerThanAFrame(t *testing.T) {
	var want []Item
	var parts [3][]Item
	value := strings.Repeat("v", 100<<10)
	for i := range 300 {
		it := Item{Key: fmt.Sprintf("%03d", i), Value: value[:len(value)/(1+i%3)]}
		if i == 100 {
			it.Key += strings.Repeat("k", limits.RememberedBytesMax-3)
		}
		want, parts[i%3] = append(want, it), append(parts[i%3], it)
	}
	g := node(parts[2])
	olderRelease := func([]byte) []byte { return nil }
	g.Transport = transport{node(parts[0]).Serve, olderRelease, node(parts[1]).Serve, new(Group).Serve}
	if got, err := g.All(ListClients, make([]byte, ArgumentBytesMax-8)); err != nil || !slices.Equal(got, want) {
		t.Errorf("%d items, want %d; %v", len(got), len(want), err)
	}
	if _, err := g.All(ListClients, make([]byte, ArgumentBytesMax)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("an oversized request: %v", err)
	}
}

func FuzzMessages(f *testing.F) {
	g := node([]Item{{"a", "1"}, {"b", "2"}})
	f.Add([]byte(magic + "\x02\x01b\x01x"))
	f.Add([]byte("\x01\x01a\x011"))
	f.Fuzz(func(t *testing.T, message []byte) {
		if items, more := decodePage(g.Serve(message)); len(items) > 2 || more {
			t.Errorf("%v, %v", items, more)
		}
		if items, more := decodePage(message); more && len(items) == 0 {
			t.Error("a truncated page has no cursor")
		}
	})
}
